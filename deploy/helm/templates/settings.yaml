{{- define "quorate.settings" -}}
{{- $any := .Values.ipv6 | ternary "[::]" "0.0.0.0" -}}
{{- /* These three machines always exist. A list of all machines would restart every pod when the cluster grows. */ -}}
machines = {{ include "quorate.machines" (list . 1 3) }}
data = "/var/lib/quorate/data"
listen = "{{ $any }}:6379"
peer-listen = "{{ $any }}:7379"
http-listen = "{{ $any }}:8080"
stop-delay = "5s"
{{- if .Values.database0 }}
sharded = true
{{- end }}
admin-password-file = "/etc/quorate/admin-password"
{{- if eq (include "quorate.certificates" .) "existingSecret" }}
cluster-key = "/etc/quorate/cluster.key"
tls-names = {{ include "quorate.serviceNames" . }}
{{- else }}
peer-certs = "/etc/quorate"
{{- end }}
{{- range $key, $value := .Values.settings }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
data:
  quorate.toml: |
    {{- include "quorate.settings" . | nindent 4 }}
