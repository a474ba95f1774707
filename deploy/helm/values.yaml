# docs/guides/kubernetes.md explains these values, and the commands that change them.

image:
  repository: quorate
  # Empty: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets with the login for the registry.
  pullSecrets: []

# The number of pods. With one group, each pod has all data, and at most 7 are possible.
machines: 3
# The number of groups (shards) with which the cluster is created, from 1 to 16. It cannot be changed later.
groups: 1
# Raise this value to split the running cluster into that number of groups. Groups cannot be merged again.
# A rollback does not undo a split, and harms the cluster, so do not use --atomic or --rollback-on-failure for it.
splitTo: 0
# With groups: 1, a split needs this choice, which it makes final: whole or spread. Setting it gives each pod a proxy.
database0: ""
# With several groups: the number of machines that hold each group. 3, 5 or 7.
# auto: a new cluster gets 3, and a running cluster keeps its number, also at its first split.
copies: auto

# For each machine. The data may use two thirds of the memory, or half below 2Gi. A proxy gets one thread for every three
# cores of `cpu`, unless settings.proxy-threads is set.
memory: 4Gi
cpu: 500m
# For each machine. Plan three times the data, plus 3Gi. The guide says how to change the size later.
disk:
  # auto: a new cluster gets 12Gi, and a running cluster keeps its size.
  size: auto
  # Empty: the default class.
  storageClass: ""

# Further settings of the servers, such as `memory-policy: allkeys-lru`. See docs/reference/settings.md.
settings: {}

placement:
  # required: each machine has its own node. preferred: machines may share a node, and then fail together.
  nodes: required
  # required: a pod waits rather than making the zones uneven. preferred: it runs in any zone then.
  zones: preferred
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# true: the pods listen on IPv6, and also on IPv4 if they have both. Needed if the first address of a pod is IPv6.
ipv6: false
# The number of the user and the group of all pods. auto: 65532, but on OpenShift the number that OpenShift assigns.
user: auto

# For the pods of the machines.
podAnnotations: {}
# For all pods, including the jobs and the archiver.
podLabels: {}

# The one address for applications.
service:
  type: ClusterIP
  annotations: {}

# A secret with cluster.key, ca.crt and admin-password, as `quorate init` writes them. With cert-manager, it needs only
# admin-password. Empty: the chart generates the secret. Argo CD and `helm template` need this value.
existingSecret: ""

tls:
  # Further host names by which clients reach the service, such as that of a load balancer.
  names: []
  # The DNS domain of the Kubernetes cluster.
  clusterDomain: cluster.local
  certManager:
    # The issuer must write ca.crt into the secret, as the CA issuer does. Empty: cert-manager is not used.
    issuer: ""
    kind: Issuer
  # The certificates of clients.
  clients:
    # A secret with ca.crt. Each client then needs a certificate from an authority in that file. Empty: no client does.
    existingSecret: ""
    # true: clients without a certificate are accepted too, and log in with a password.
    optional: false
    # cn or uri: a client is logged in as the user that this field of its certificate names. Empty: it needs a password.
    user: ""

# Records every write, for point-in-time recovery.
archive:
  # s3://BUCKET/FOLDER, or the name of a directory on existingClaim. Empty: no archive.
  to: ""
  # How far back a restore must reach.
  keep: 30d
  # For a bucket: a secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL.
  existingSecret: ""
  # For a bucket, instead of keys: an existing service account with a role. Only the pods that need the archive use it.
  serviceAccount: ""
  # For a bucket: a secret whose keys become files in /etc/bucket, such as credentials or a private authority.
  existingFiles: ""
  # For a bucket: further variables, such as AWS_REGION, AWS_ENDPOINT_URL_STS or SSL_CERT_FILE.
  variables: {}
  # For a directory: a PersistentVolumeClaim.
  existingClaim: ""
  memory: 512Mi
  # The size of the temporary volumes of the archiver and of a restore, which must hold all data. Empty: disk.size.
  scratch: ""

# Reads the newest snapshot of the archive back, and replays the log after it. The job needs the memory of a machine.
verification:
  # In the form of cron, such as "0 12 * * 1". Empty: no verification.
  schedule: ""
  # From this age of the verified data on, the alert QuorateVerificationLate fires.
  maxAge: 8d

# Replaces all data, once for each pair of `from` and `at`. Set archive.to to a new place in the same command.
restore:
  # The archive, in the form of archive.to.
  from: ""
  # A point in time, such as 2026-12-22T10:15:03Z. Empty: the end of the archive.
  at: ""
  # true: you have made sure that the old machines which the restore cannot reach are switched off. Otherwise two
  # clusters could accept writes. Helm keeps this value, so set it again for each restore.
  oldMachinesAreOff: false

# A ServiceMonitor and a PrometheusRule, for the Prometheus Operator.
monitoring:
  enabled: false
  # A secret with username and password of a user that may run INFO.
  existingSecret: ""
  # If clients need a certificate: a secret with tls.crt and tls.key, which Prometheus shows.
  existingCertificate: ""
  # The labels by which your Prometheus selects both objects.
  labels: {}

networkPolicy:
  enabled: true
  # The pods that may reach the ports for clients, in the form of `from` in a NetworkPolicy. Empty: all.
  clients: []
  # The pods that may reach the console and the metrics, in the same form. Empty: all.
  monitoring: []
