{{- define "quorate.spreadPod" -}}
{{- $all := include "quorate.machines" (list . 1 .Values.machines) | fromJsonArray -}}
metadata:
  labels:
    {{- include "quorate.podLabels" (list . "spread") | nindent 4 }}
  annotations:
    {{- include "quorate.podAnnotations" . | nindent 4 }}
spec:
  {{- include "quorate.pod" . | nindent 2 }}
  restartPolicy: OnFailure
  # The commands store nothing, so they can end at any time.
  terminationGracePeriodSeconds: 1
  initContainers:
    - {{ include "quorate.machinesContainer" (list . (prepend $all "bootstrap")) | indent 6 | trim }}
    {{- if gt (int .Values.splitTo) (int .Values.groups) }}
    {{- $choice := empty .Values.database0 | ternary list (list "--database-0" .Values.database0) }}
    - {{ include "quorate.machinesContainer" (list . (concat (list "split" "--to" (toString .Values.splitTo)) $choice $all)) | indent 6 | trim }}
    {{- end }}
  containers:
    - {{ include "quorate.machinesContainer" (list . (prepend $all "add")) | indent 6 | trim }}
  volumes:
    {{- include "quorate.machineFiles" . | nindent 4 }}
{{- end -}}
{{- $pod := include "quorate.spreadPod" . -}}
# Creates the cluster unless it exists, splits it, and spreads the groups over all machines. It is no hook, because with
# --wait, Helm runs hooks only when the pods are ready, and a pod may need this job to become ready.
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so each revision needs another name. For Argo CD, the revision is always 1.
  name: {{ include "quorate.name" . }}-spread-{{ print .Release.Revision $pod | sha256sum | trunc 8 }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    app.kubernetes.io/component: spread
spec:
  # The command fails if a machine restarts slowly during an upgrade. The next attempt takes the remaining steps.
  backoffLimit: 20
  template:
    {{- $pod | nindent 4 }}
