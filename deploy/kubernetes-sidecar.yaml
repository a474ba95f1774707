# An application with the proxy beside it, for Kubernetes 1.29 or later. In this pod, the proxy is a Redis server on
# 127.0.0.1:6379 that runs each write exactly once. The file fits the Helm release `quorate`, and kubernetes.yaml.
# docs/guides/kubernetes.md says how to create the user `shop` and its secret.
apiVersion: v1
kind: Pod
metadata:
  name: shop
spec:
  automountServiceAccountToken: false
  # Otherwise Kubernetes adds variables such as QUORATE_PORT.
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    # On OpenShift, delete the three lines with 65532.
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile: { type: RuntimeDefault }
  initContainers:
    - name: quorate-proxy
      image: quorate:0.6.0
      args: [proxy]
      # The proxy starts before the application, and ends after it.
      restartPolicy: Always
      env:
        # The namespace of the cluster. If it is not that of this pod, write its name as the value.
        - name: NAMESPACE
          valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
        # The proxy learns all other machines from these three. For a sharded cluster, also set QUORATE_GROUPS. Otherwise
        # each command also passes through the proxy of a machine.
        - name: QUORATE_SERVERS
          value: "quorate-1.quorate-servers.$(NAMESPACE).svc:6379,quorate-2.quorate-servers.$(NAMESPACE).svc:6379,\
            quorate-3.quorate-servers.$(NAMESPACE).svc:6379"
        - { name: QUORATE_CA, value: /etc/quorate/ca.crt }
        - { name: QUORATE_USER, value: shop }
        - { name: QUORATE_PASSWORD_FILE, value: /etc/quorate/password }
        # With IPv6, write [::] instead of 0.0.0.0.
        - { name: QUORATE_PROXY_HTTP_LISTEN, value: "0.0.0.0:8081" }
        - { name: QUORATE_PROXY_CLIENT_MEMORY_MAX, value: 128MiB }
      startupProbe:
        httpGet: { path: /readyz, port: 8081 }
        periodSeconds: 1
        failureThreshold: 60
      # It concerns the process alone. With /readyz here, an outage of the cluster would restart all proxies.
      livenessProbe:
        httpGet: { path: /livez, port: 8081 }
      resources:
        requests: { cpu: 100m, memory: 64Mi }
        limits: { memory: 256Mi }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: quorate, mountPath: /etc/quorate, readOnly: true }
  containers:
    # Replace this container by your application.
    - name: shop
      image: shop:1.0
      env:
        - { name: REDIS_URL, value: "redis://127.0.0.1:6379" }
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: { drop: [ALL] }
  volumes:
    # It has the keys ca.crt and password.
    - name: quorate
      secret: { secretName: shop-quorate, defaultMode: 0440 }
