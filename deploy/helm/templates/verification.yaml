{{- $own := .Values.verification -}}
{{- if $own.schedule -}}
{{- $to := required "verification.schedule needs an archive: set archive.to" .Values.archive.to -}}
{{- $isBucket := hasPrefix "s3://" $to -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "quorate.name" . }}-verify
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $own.schedule }}
  concurrencyPolicy: Forbid
  # A finished pod keeps its temporary volume.
  successfulJobsHistoryLimit: 0
  jobTemplate:
    spec:
      backoffLimit: 1
      template:
        metadata:
          labels:
            {{- include "quorate.podLabels" (list . "verify") | nindent 12 }}
          annotations:
            {{- include "quorate.podAnnotations" . | nindent 12 }}
        spec:
          {{- include "quorate.pod" . | nindent 10 }}
          restartPolicy: Never
          {{- if not $isBucket }}
          # Most volumes can be used on only one node at a time.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels:
                      {{- include "quorate.selector" . | nindent 22 }}
                      app.kubernetes.io/component: archive
          {{- else if .Values.archive.serviceAccount }}
          serviceAccountName: {{ quote .Values.archive.serviceAccount }}
          {{- end }}
          containers:
            - name: verify
              args:
                - verify
                - {{ $isBucket | ternary $to "/archive" | quote }}
                - --latest
                - --record
                - --max-age={{ $own.maxAge }}
              {{- include "quorate.container" (list . .Values.memory "100m") | nindent 14 }}
              env:
                {{- include "quorate.clientVariables" . | nindent 16 }}
                - { name: TMPDIR, value: /scratch }
              {{- if $isBucket }}
              {{- include "quorate.bucketVariables" . | indent 14 }}
              {{- end }}
              volumeMounts:
                - { name: files, mountPath: /etc/quorate, readOnly: true }
                - { name: scratch, mountPath: /scratch }
                {{- if not $isBucket }}
                - { name: archive, mountPath: /archive, subPath: {{ quote $to }}, readOnly: true }
                {{- else if .Values.archive.existingFiles }}
                - { name: bucket, mountPath: /etc/bucket, readOnly: true }
                {{- end }}
          volumes:
            {{- include "quorate.clientFiles" . | nindent 12 }}
            {{- include "quorate.scratch" . | nindent 12 }}
            {{- if not $isBucket }}
            - name: archive
              persistentVolumeClaim: { claimName: {{ quote .Values.archive.existingClaim }} }
            {{- else if .Values.archive.existingFiles }}
            {{- include "quorate.bucketFiles" . | nindent 12 }}
            {{- end }}
{{- end }}
