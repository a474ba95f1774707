# The highest number of groups that this release has asked for. It is a hook, because a rollback must not lower it. It
# comes after the jobs that can still cancel the upgrade.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}-groups
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "2"
data:
  groups: {{ include "quorate.groups" . | quote }}
