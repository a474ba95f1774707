# Three servers on Kubernetes 1.28 or later. docs/guides/without-supervisor.md says how to create the secret and how to start them.
# The Helm chart in deploy/helm needs no such steps, and can also shard. kubernetes-sidecar.yaml has a pod for an application.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: { app.kubernetes.io/name: quorate }
spec:
  # For applications: only servers that can answer.
  selector: { app.kubernetes.io/name: quorate }
  ports:
    - { name: redis, port: 6379, targetPort: redis }
---
apiVersion: v1
kind: Service
metadata:
  name: quorate-servers
  labels: { app.kubernetes.io/name: quorate }
spec:
  # The names of the servers. They must find each other before they can be ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: quorate }
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: servers, port: 7379, targetPort: servers }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: quorate }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: quorate }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: redis }]
    # Metrics and the console need TLS and a login.
    - ports: [{ port: http }]
    - ports: [{ port: servers }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: quorate }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels: { app.kubernetes.io/name: quorate }
spec:
  serviceName: quorate-servers
  replicas: 3
  # A new cluster waits for all its servers.
  podManagementPolicy: Parallel
  # The number of a server is that of its pod, and there is no server 0.
  ordinals: { start: 1 }
  # During an update, a server gets this time to catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: quorate }
  template:
    metadata:
      labels: { app.kubernetes.io/name: quorate }
    spec:
      automountServiceAccountToken: false
      # Otherwise Kubernetes adds variables such as QUORATE_PORT.
      enableServiceLinks: false
      # More than QUORATE_STOP_DELAY and the 2 seconds of an orderly end.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        # On OpenShift, delete the three lines with 65532.
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise every start makes the data readable for the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: quorate }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: quorate }
      containers:
        - name: quorate
          image: quorate:0.6.0
          args: [serve]
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: QUORATE_ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - { name: QUORATE_DATA, value: /var/lib/quorate/data }
            # With IPv6, write [::] instead of 0.0.0.0 in the three addresses.
            - { name: QUORATE_LISTEN, value: "0.0.0.0:6379" }
            - { name: QUORATE_ADVERTISE, value: "$(POD).quorate-servers.$(NAMESPACE).svc:6379" }
            - { name: QUORATE_PEER_LISTEN, value: "0.0.0.0:7379" }
            - name: QUORATE_PEERS
              value: 1=quorate-1.quorate-servers:7379,2=quorate-2.quorate-servers:7379,3=quorate-3.quorate-servers:7379
            # Every name under which a pod finds the service or this server. Clusters can have another domain than cluster.local.
            - name: QUORATE_TLS_NAMES
              value: "quorate,quorate.$(NAMESPACE),quorate.$(NAMESPACE).svc,quorate.$(NAMESPACE).svc.cluster.local,\
                $(POD).quorate-servers,$(POD).quorate-servers.$(NAMESPACE),$(POD).quorate-servers.$(NAMESPACE).svc.cluster.local"
            - { name: QUORATE_CLUSTER_KEY, value: /etc/quorate/cluster.key }
            - { name: QUORATE_ADMIN_PASSWORD_FILE, value: /etc/quorate/password }
            - { name: QUORATE_HTTP_LISTEN, value: "0.0.0.0:8080" }
            - { name: QUORATE_STOP_DELAY, value: 5s }
            # For `kubectl exec quorate-1 -- quorate status` and other commands.
            - name: QUORATE_SERVERS
              value: quorate-1.quorate-servers:6379,quorate-2.quorate-servers:6379,quorate-3.quorate-servers:6379
            - { name: QUORATE_CA, value: /etc/quorate/ca.crt }
            - { name: QUORATE_USER, value: admin }
            - { name: QUORATE_PASSWORD_FILE, value: /etc/quorate/password }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: servers, containerPort: 7379 }
            - { name: http, containerPort: 8080 }
          # The server answers /livez while it loads its data, so it needs no startupProbe.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # The data may use up to two thirds of this memory, as far as the volume holds it, and clients an eighth.
          resources:
            requests: { cpu: 500m, memory: 4Gi }
            limits: { memory: 4Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: secrets, mountPath: /etc/quorate, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: quorate, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
