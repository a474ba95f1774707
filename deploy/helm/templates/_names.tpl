{{/* The name of the service, and the beginning of all other names. */}}
{{- define "quorate.name" -}}
{{- contains "quorate" .Release.Name | ternary .Release.Name (printf "%s-quorate" .Release.Name) -}}
{{- end -}}

{{/* The domain in which each machine has its name. Pods of all namespaces can resolve it. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-servers.{{ .Release.Namespace }}.svc
{{- end -}}

{{/* The names of the machines from one number to another, as a JSON list. Takes (list $ FIRST LAST). */}}
{{- define "quorate.machines" -}}
{{- $root := index . 0 -}}
{{- $names := list -}}
{{- range untilStep (index . 1 | int) (index . 2 | add1 | int) 1 -}}
{{- $names = append $names (printf "%s-%d.%s" (include "quorate.name" $root) . (include "quorate.domain" $root)) -}}
{{- end -}}
{{- toJson $names -}}
{{- end -}}

{{/* The highest number of groups that an earlier command has asked for; 0 if Helm sees no cluster. */}}
{{- define "quorate.groupsBefore" -}}
{{- $name := include "quorate.name" . -}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-identity" $name) -}}
{{- $recorded := lookup "v1" "ConfigMap" $.Release.Namespace (printf "%s-groups" $name) | dig "data" "groups" "1" -}}
{{- max (int .data.groups) (int $recorded) -}}
{{- else -}}0
{{- end -}}
{{- end -}}

{{/* The highest number of groups that this release has asked for. A lowered splitTo must not close their ports. */}}
{{- define "quorate.groups" -}}
{{- max .Values.groups (int .Values.splitTo) (include "quorate.groupsBefore" . | int) -}}
{{- end -}}

{{/* Not empty if each machine has a proxy. */}}
{{- define "quorate.isSharded" -}}
{{- if or .Values.database0 (gt (int .Values.groups) 1) -}}yes{{- end -}}
{{- end -}}

{{/* The value of --copies. With one group, a machine without a copy could not serve clients, so each machine has a copy.
Empty: the commands keep the number that the cluster has, which a template cannot know. */}}
{{- define "quorate.copies" -}}
{{- if eq (include "quorate.groups" .) "1" -}}{{ .Values.machines }}
{{- else if ne (toString .Values.copies) "auto" -}}{{ .Values.copies }}
{{- end -}}
{{- end -}}

{{/* The number of pods before this command; 0 if Helm cannot see them. While the disks grow, they have no StatefulSet. */}}
{{- define "quorate.machinesBefore" -}}
{{- $name := include "quorate.name" . -}}
{{- $count := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" -1 | int -}}
{{- if and (lt $count 0) .Release.IsUpgrade -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- if regexMatch (printf "^%s-[0-9]+$" $name) .metadata.name -}}
{{- $count = max $count (splitList "-" .metadata.name | last | int) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- max $count 0 -}}
{{- end -}}

{{/* The size of a machine's volume. Kubernetes cannot change it in a StatefulSet. */}}
{{- define "quorate.diskSize" -}}
{{- $size := "12Gi" -}}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) | dig "spec" "volumeClaimTemplates" list -}}
{{- $size = .spec.resources.requests.storage -}}
{{- end -}}
{{- eq .Values.disk.size "auto" | ternary $size .Values.disk.size -}}
{{- end -}}

{{/* The value that provides the certificates: chart, existingSecret or cert-manager. */}}
{{- define "quorate.certificates" -}}
{{- if .Values.tls.certManager.issuer -}}cert-manager
{{- else if .Values.existingSecret -}}existingSecret
{{- else -}}chart
{{- end -}}
{{- end -}}

{{/* Not empty if the machines refuse clients without a certificate. */}}
{{- define "quorate.demandsCertificates" -}}
{{- if and .Values.tls.clients.existingSecret (not .Values.tls.clients.optional) -}}yes{{- end -}}
{{- end -}}

{{- define "quorate.passwordSecret" -}}
{{- .Values.existingSecret | default (include "quorate.name" .) -}}
{{- end -}}

{{- define "quorate.certificateSecret" -}}
{{- if .Values.tls.certManager.issuer -}}{{ include "quorate.name" . }}-tls
{{- else -}}{{ include "quorate.passwordSecret" . }}
{{- end -}}
{{- end -}}

{{/* The names by which clients reach the service, as a JSON list. */}}
{{- define "quorate.serviceNames" -}}
{{- $name := include "quorate.name" . -}}
{{- $full := printf "%s.%s.svc" $name .Release.Namespace -}}
{{- $names := list $name (trimSuffix ".svc" $full) $full (printf "%s.%s" $full .Values.tls.clusterDomain) -}}
{{- concat $names .Values.tls.names | uniq | toJson -}}
{{- end -}}

{{/* The names in the certificate that all machines share, as a JSON list. The wildcards let the cluster grow. */}}
{{- define "quorate.certificateNames" -}}
{{- $any := printf "*.%s" (include "quorate.domain" .) -}}
{{- $names := list "server.quorate.internal" "localhost" $any (printf "%s.%s" $any .Values.tls.clusterDomain) -}}
{{- concat $names (include "quorate.serviceNames" . | fromJsonArray) | uniq | toJson -}}
{{- end -}}

{{/* The name of the ConfigMap which records that the restore of these values has been done. A further value
in this hash would make every cluster restore again. */}}
{{- define "quorate.restoreRecord" -}}
{{ include "quorate.name" . }}-restored-{{ pick .Values.restore "from" "at" | toJson | sha256sum | trunc 8 }}
{{- end -}}

{{/* Not empty if the values ask for a restore that has not been done. */}}
{{- define "quorate.mustRestore" -}}
{{- if .Values.restore.from -}}
{{- if not (lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.restoreRecord" .)) -}}yes{{- end -}}
{{- end -}}
{{- end -}}

{{/* The labels of all pods of the release. They never change, so selectors can use them. */}}
{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quorate.machineSelector" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/component: machine
{{- end -}}

{{/* The labels of a pod. Takes (list $ COMPONENT). */}}
{{- define "quorate.podLabels" -}}
{{- $own := set (include "quorate.selector" (first .) | fromYaml) "app.kubernetes.io/component" (last .) -}}
{{- merge $own (first .).Values.podLabels | toYaml -}}
{{- end -}}

{{/* An ordinary sidecar of Istio would never let a job end, and would leave init containers without a network. */}}
{{- define "quorate.podAnnotations" -}}
sidecar.istio.io/nativeSidecar: "true"
{{- end -}}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}
