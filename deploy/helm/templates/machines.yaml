{{- $name := include "quorate.name" . -}}
{{- $clients := .Values.tls.clients -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-servers
  replicas: {{ .Values.machines }}
  # A new cluster waits for all its machines.
  podManagementPolicy: Parallel
  # The node id of a machine is the number of its pod, and there is no node id 0.
  ordinals: { start: 1 }
  # A margin for the caches of clients.
  minReadySeconds: 10
  selector:
    matchLabels:
      {{- include "quorate.machineSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.podLabels" (list . "machine") | nindent 8 }}
      annotations:
        # A machine reads its settings only at its start, so a change must replace the pods.
        quorate/settings: {{ include "quorate.settings" . | sha256sum | quote }}
        {{- mergeOverwrite (include "quorate.podAnnotations" . | fromYaml) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      # More than stop-delay and the time in which the servers hand over their leadership and write a snapshot.
      terminationGracePeriodSeconds: 60
      {{- $machines := dict "matchLabels" (include "quorate.machineSelector" . | fromYaml) }}
      {{- $onSameNode := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $machines }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.placement.nodes "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $onSameNode }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, podAffinityTerm: {{ toJson $onSameNode }} }]
          {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ eq .Values.placement.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector: {{ toJson $machines }}
      containers:
        - name: quorate
          args: [serve, --config, /etc/quorate/quorate.toml]
          {{- include "quorate.container" (list . .Values.memory .Values.cpu) | nindent 10 }}
          env:
            {{- include "quorate.groupsVariable" . | nindent 12 }}
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: QUORATE_MACHINE_NAME, value: "$(POD).{{ include "quorate.domain" . }}" }
            - name: QUORATE_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            # Empty, and so without effect, unless Kubernetes copies this label from the node to the pod.
            - name: QUORATE_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- if and (include "quorate.isSharded" .) (not (hasKey .Values.settings "proxy-threads")) }}
            - { name: QUORATE_PROXY_THREADS, value: {{ include "quorate.proxyThreads" . | quote }} }
            {{- end }}
            {{- /* The file of settings also changes in the old pods, which lack the volume with the authority. */}}
            {{- if $clients.existingSecret }}
            - { name: QUORATE_CLIENT_CA, value: /etc/clients/ca.crt }
            {{- end }}
            {{- if $clients.optional }}
            - { name: QUORATE_CLIENT_CERT_OPTIONAL, value: "true" }
            {{- end }}
            {{- with $clients.user }}
            - { name: QUORATE_CLIENT_CERT_USER, value: {{ . }} }
            {{- end }}
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: http, containerPort: 8080 }
          # A start with 100 GB takes about 11 minutes. The machine answers /livez while it loads its data, and only
          # /readyz waits for the data. This probe allows 30 minutes for the steps before the first answer.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: files, mountPath: /etc/quorate, readOnly: true }
            {{- if $clients.existingSecret }}
            - { name: clients, mountPath: /etc/clients, readOnly: true }
            {{- end }}
      volumes:
        {{- include "quorate.machineFiles" . | nindent 8 }}
        {{- with $clients.existingSecret }}
        - name: clients
          secret: { secretName: {{ quote . }}, defaultMode: 0440, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "quorate.claim" (list . (include "quorate.diskSize" .)) | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quorate.machineSelector" . | nindent 6 }}
