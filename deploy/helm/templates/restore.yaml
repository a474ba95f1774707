{{- if include "quorate.mustRestore" . -}}
{{- $name := include "quorate.name" . -}}
{{- $isBucket := hasPrefix "s3://" .Values.restore.from -}}
# Turns the archive into a backup, and sends that backup to the machines.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # A restored group serves at once, so a second attempt would undo its writes.
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "quorate.podLabels" (list . "restore") | nindent 8 }}
      annotations:
        {{- include "quorate.podAnnotations" . | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- if and $isBucket .Values.archive.serviceAccount }}
      serviceAccountName: {{ quote .Values.archive.serviceAccount }}
      {{- end }}
      restartPolicy: Never
      {{- if and (not $isBucket) (lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-archive" $name)) }}
      # Most volumes can be used on only one node at a time.
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "quorate.selector" . | nindent 18 }}
                  app.kubernetes.io/component: archive
      {{- end }}
      # Both containers build the data of a group in memory.
      initContainers:
        - name: read
          args:
            - restore
            - --from={{ $isBucket | ternary .Values.restore.from "/archive" }}
            {{- with .Values.restore.at }}
            - {{ printf "--at=%s" . | quote }}
            {{- end }}
            - --out=/scratch/backup.snap
          {{- include "quorate.container" (list . .Values.memory .Values.cpu) | nindent 10 }}
          env:
            {{- include "quorate.groupsVariable" . | nindent 12 }}
            - { name: TMPDIR, value: /scratch }
          {{- if $isBucket }}
          {{- include "quorate.bucketVariables" . | indent 10 }}
          {{- end }}
          volumeMounts:
            - { name: scratch, mountPath: /scratch }
            {{- if not $isBucket }}
            - { name: archive, mountPath: /archive, subPath: {{ quote .Values.restore.from }}, readOnly: true }
            {{- else if .Values.archive.existingFiles }}
            - { name: bucket, mountPath: /etc/bucket, readOnly: true }
            {{- end }}
      containers:
        - name: restore
          args:
            - machines
            - restore
            - --from=/scratch/backup.snap
            {{- with include "quorate.copies" . }}
            - --copies={{ . }}
            {{- end }}
            - --yes
            {{- if .Values.restore.oldMachinesAreOff }}
            - --old-machines-are-off
            {{- end }}
            - --timeout=30m
            {{- range include "quorate.machines" (list . 1 .Values.machines) | fromJsonArray }}
            - {{ . }}
            {{- end }}
          {{- include "quorate.container" (list . .Values.memory .Values.cpu) | nindent 10 }}
          env:
            {{- include "quorate.machinesVariables" . | nindent 12 }}
          volumeMounts:
            - { name: files, mountPath: /etc/quorate, readOnly: true }
            - { name: scratch, mountPath: /scratch }
      volumes:
        {{- include "quorate.machineFiles" . | nindent 8 }}
        {{- include "quorate.scratch" . | nindent 8 }}
        {{- if not $isBucket }}
        - name: archive
          persistentVolumeClaim: { claimName: {{ quote .Values.archive.existingClaim }} }
        {{- else if .Values.archive.existingFiles }}
        {{- include "quorate.bucketFiles" . | nindent 8 }}
        {{- end }}
---
# Helm creates this record when the job has succeeded, and never deletes it. So a later upgrade with the same values
# does not restore again, not even after a rollback.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.restoreRecord" . }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "1"
data: {{ pick .Values.restore "from" "at" | toJson }}
{{- end }}
