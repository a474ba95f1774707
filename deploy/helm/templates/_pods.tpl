{{/* The fields that all pods have. They satisfy the Pod Security Standard `restricted`. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# Otherwise Kubernetes adds variables such as QUORATE_PORT.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- $isAuto := eq (toString .Values.user) "auto" }}
  {{- if not (and $isAuto (.Capabilities.APIVersions.Has "security.openshift.io/v1")) }}
  {{- $user := $isAuto | ternary 65532 .Values.user | int }}
  runAsUser: {{ $user }}
  runAsGroup: {{ $user }}
  fsGroup: {{ $user }}
  {{- end }}
  # Otherwise every start makes the data readable for the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.placement.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.placement.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.placement.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end -}}

{{/* The fields that all containers have. Takes (list $ MEMORY CPU). */}}
{{- define "quorate.container" -}}
{{- $root := index . 0 -}}
image: "{{ $root.Values.image.repository }}:{{ $root.Values.image.tag | default $root.Chart.AppVersion }}"
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
resources:
  requests: { memory: {{ index . 1 }}, cpu: {{ index . 2 | toString | quote }} }
  limits: { memory: {{ index . 1 }} }
{{- end -}}

{{- define "quorate.groupsVariable" -}}
- name: QUORATE_GROUPS
  valueFrom: { configMapKeyRef: { name: {{ include "quorate.name" . }}-identity, key: groups } }
{{- end -}}

{{/* The volume for /etc/quorate of a machine, and of a pod that runs `quorate machines`. */}}
{{- define "quorate.machineFiles" -}}
- name: files
  projected:
    defaultMode: 0440
    sources:
      - configMap: { name: {{ include "quorate.name" . }} }
      - secret:
          name: {{ include "quorate.passwordSecret" . | quote }}
          items: [{ key: admin-password, path: admin-password }]
      - secret:
          name: {{ include "quorate.certificateSecret" . | quote }}
          items:
            - { key: ca.crt, path: ca.crt }
            {{- if eq (include "quorate.certificates" .) "existingSecret" }}
            - { key: cluster.key, path: cluster.key }
            {{- else }}
            - { key: tls.crt, path: tls.crt }
            - { key: tls.key, path: tls.key }
            {{- end }}
{{- end -}}

{{/* The variables of `quorate machines` in a pod that is no machine. It acts in the name of machine 1. */}}
{{- define "quorate.machinesVariables" -}}
{{ include "quorate.groupsVariable" . }}
- { name: QUORATE_MACHINE_NAME, value: {{ include "quorate.name" . }}-1.{{ include "quorate.domain" . }} }
{{- end -}}

{{/* A container that runs `quorate machines`. Takes (list $ ARGUMENTS). */}}
{{- define "quorate.machinesContainer" -}}
{{- $root := index . 0 -}}
{{- $options := list "--yes" "--timeout" "30m" -}}
{{- with include "quorate.copies" $root -}}
{{- $options = concat (list "--copies" .) $options -}}
{{- end -}}
name: {{ index . 1 | first }}
args: {{ concat (list "machines") (index . 1) $options | toJson }}
{{ include "quorate.container" (list $root "128Mi" "50m") }}
env:
  {{- include "quorate.machinesVariables" $root | nindent 2 }}
volumeMounts:
  - { name: files, mountPath: /etc/quorate, readOnly: true }
{{- end -}}

{{/* The volume for /etc/quorate of a client. It lacks the key with which a process can join the cluster, unless the
client needs a certificate: the chart cannot issue one from a foreign authority, but that of a machine always passes. */}}
{{- define "quorate.clientFiles" -}}
{{- if include "quorate.demandsCertificates" . -}}
{{ include "quorate.machineFiles" . }}
{{- else -}}
- name: files
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ include "quorate.passwordSecret" . | quote }}
          items: [{ key: admin-password, path: admin-password }]
      - secret:
          name: {{ include "quorate.certificateSecret" . | quote }}
          items: [{ key: ca.crt, path: ca.crt }]
{{- end -}}
{{- end -}}

{{/* The variables of a tool. It needs the names of machines, because the service lacks the ports of the groups. A tool
shows the certificate of a machine only if it takes these names from the settings, and not from QUORATE_SERVERS. */}}
{{- define "quorate.clientVariables" -}}
{{- if include "quorate.demandsCertificates" . -}}
{{ include "quorate.machinesVariables" . }}
{{- else -}}
{{ include "quorate.groupsVariable" . }}
- name: QUORATE_SERVERS
  value: {{ include "quorate.machines" (list . 1 3) | fromJsonArray | join ":6379," }}:6379
- { name: QUORATE_CA, value: /etc/quorate/ca.crt }
- { name: QUORATE_USER, value: admin }
- { name: QUORATE_PASSWORD_FILE, value: /etc/quorate/admin-password }
{{- end -}}
{{- end -}}

{{/* The last entries of `env`, and `envFrom`, of a container that uses a bucket. */}}
{{- define "quorate.bucketVariables" -}}
{{- range $name, $value := .Values.archive.variables }}
  - { name: {{ quote $name }}, value: {{ quote $value }} }
{{- end }}
{{- with .Values.archive.existingSecret }}
envFrom: [{ secretRef: { name: {{ quote . }} } }]
{{- end }}
{{- end -}}

{{/* The volume for /etc/bucket. */}}
{{- define "quorate.bucketFiles" -}}
- name: bucket
  secret: { secretName: {{ quote .Values.archive.existingFiles }}, defaultMode: 0440 }
{{- end -}}

{{/* The default of the server, one thread for every three cores, but for the cores of `cpu`. A pod has no limit of
processor time, so the server itself would count all cores of the node. */}}
{{- define "quorate.proxyThreads" -}}
{{- $cpu := toString .Values.cpu -}}
{{- $cores := hasSuffix "m" $cpu | ternary (div (trimSuffix "m" $cpu | atoi) 1000) (float64 $cpu | int64) -}}
{{- div $cores 3 | max 1 | min 64 -}}
{{- end -}}

{{/* A size as a number. Kubernetes turns 1024Mi into 1Gi, so the texts cannot be compared. */}}
{{- define "quorate.mebibytes" -}}
{{- get (dict "Mi" 1 "Gi" 1024 "Ti" 1048576) (trunc -2 .) | mul (regexFind "^[0-9]+" .) -}}
{{- end -}}

{{/* The specification of a volume claim. Takes (list $ SIZE). */}}
{{- define "quorate.claim" -}}
accessModes: [ReadWriteOnce]
{{- with (first .).Values.disk.storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: { storage: {{ last . }} }
{{- end -}}

{{/* A volume that ends with its pod. It can hold a snapshot of all data, for which the disk of a node may be too small. */}}
{{- define "quorate.scratch" -}}
- name: scratch
  ephemeral:
    volumeClaimTemplate:
      spec:
        {{- include "quorate.claim" (list . (.Values.archive.scratch | default (include "quorate.diskSize" .))) | nindent 8 }}
{{- end -}}
