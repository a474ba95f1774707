# The facts that belong to the data, and so stay after `helm uninstall`. The pods read the number of groups from here, so
# it cannot change even if a tool renders the chart without looking at the cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}-identity
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    {{- if get .Values.settings "whole-database-0" }}
    quorate/whole-database-0: "true"
    {{- end }}
immutable: true
data:
  groups: {{ quote .Values.groups }}
  certificates: {{ include "quorate.certificates" . }}
