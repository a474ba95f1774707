{{- $name := include "quorate.name" . -}}
# `helm test`: all groups must serve, and the service must accept a write. Deleting a missing key changes no data.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  labels:
    {{- include "quorate.podLabels" (list . "test") | fromYaml | merge (include "quorate.labels" . | fromYaml) | toYaml | nindent 4 }}
  annotations:
    {{- include "quorate.podAnnotations" . | nindent 4 }}
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "quorate.pod" . | nindent 2 }}
  restartPolicy: Never
  initContainers:
    - name: status
      args: [status]
      {{- include "quorate.container" (list . "128Mi" "50m") | nindent 6 }}
      env:
        {{- include "quorate.clientVariables" . | nindent 8 }}
      volumeMounts:
        - { name: files, mountPath: /etc/quorate, readOnly: true }
  containers:
    - name: write
      {{- include "quorate.container" (list . "128Mi" "50m") | nindent 6 }}
      {{- if include "quorate.demandsCertificates" . }}
      args: [del, "quorate:helm-test"]
      # With --servers, the tool would show no certificate. So the service takes the place of the machines in the settings.
      env:
        {{- include "quorate.groupsVariable" . | nindent 8 }}
        - { name: QUORATE_MACHINES, value: {{ $name }} }
        - { name: QUORATE_MACHINE_NAME, value: {{ $name }} }
      {{- else }}
      args: [del, "quorate:helm-test", "--servers={{ $name }}:6379"]
      env:
        {{- include "quorate.clientVariables" . | nindent 8 }}
      {{- end }}
      volumeMounts:
        - { name: files, mountPath: /etc/quorate, readOnly: true }
  volumes:
    {{- include "quorate.clientFiles" . | nindent 4 }}
