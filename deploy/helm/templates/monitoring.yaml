{{- if .Values.monitoring.enabled -}}
{{- $name := include "quorate.name" . -}}
{{- $labels := merge (include "quorate.labels" . | fromYaml) .Values.monitoring.labels -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  # This service also lists the machines that are not ready.
  selector:
    matchLabels:
      {{- include "quorate.machineSelector" . | nindent 6 }}
  endpoints:
    - port: http
      path: /metrics
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca:
          secret: { name: {{ include "quorate.certificateSecret" . | quote }}, key: ca.crt }
        {{- with .Values.monitoring.existingCertificate }}
        cert:
          secret: { name: {{ quote . }}, key: tls.crt }
        keySecret: { name: {{ quote . }}, key: tls.key }
        {{- end }}
      basicAuth:
        username: { name: {{ quote .Values.monitoring.existingSecret }}, key: username }
        password: { name: {{ quote .Values.monitoring.existingSecret }}, key: password }
      relabelings:
        # The alerts and the dashboard expect this job name.
        - { action: replace, targetLabel: job, replacement: quorate }
        # The address of a pod changes with each restart.
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
---
{{- /* The alerts concern only this release. Otherwise the leader of another cluster would hide that this one has none. */ -}}
{{- $service := printf "%s-servers" $name -}}
{{- $own := printf `job="quorate", namespace="%s", service="%s"` .Release.Namespace $service -}}
{{- $alerts := .Files.Get "files/alerts.yml" | fromYaml -}}
{{- range $alerts.groups -}}
{{- range .rules -}}
{{- $_ := set . "expr" (replace `job="quorate"` $own .expr) -}}
{{- $_ := merge .labels (dict "namespace" $.Release.Namespace "service" $service) -}}
{{- end -}}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
