# See docs/how-to/kubernetes.md.

image:
  # Required. The chart of a release has a default. Otherwise, build deploy/Dockerfile and push it to your registry.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The number of nodes. It can be raised at any time. Before you lower it, drain the nodes that will be removed.
replicas: 4

# The volumes of each node. Kubernetes does not allow these two sections to change after the installation.
drives:
  # Four nodes with three drives each fit the default geometry, 8+4.
  count: 3
  size: 100Gi
  # Default: the cluster's default class. Cairn stores data redundantly, so local volumes are enough.
  storageClass: ""
# The cluster id and secrets, and the metrics history.
state:
  size: 1Gi
  storageClass: ""

# A Secret with the keys cluster-secret, root-access-key and root-secret-key. By default the chart generates one, and keeps it
# across upgrades and after `helm uninstall`. Required for tools that use `helm template`, such as Argo CD.
existingSecret: ""

# A Secret with the key master.keys, for encryption at rest.
masterKeysSecret: ""

# Buckets that are created at startup if they do not exist.
defaultBuckets: []

# A file for `cairn apply`, which is applied at startup. Pass it with --set-file apply=FILE.
apply: ""

tls:
  # A Secret with tls.crt and tls.key, for S3 and the console.
  s3Secret: ""
  # A Secret with tls.crt, tls.key and ca.crt, for traffic between nodes.
  nodeSecret: ""

# Networks of proxies, such as the ingress controller's pods, whose X-Forwarded-For and X-Forwarded-Proto are believed.
trustedProxies: []

zones:
  # Spread the pods over the zones, and give each node the topology.kubernetes.io/zone label of its machine.
  enabled: false

# `required`: at most one node on each machine. `preferred` also fits on fewer machines, but one failure can then stop several nodes.
antiAffinity: required

# How long a pod that is deleted waits until the cluster can do without it. 0 disables the wait.
# Kubernetes then stops the pod although its data is needed, so the default is a week, which outlasts the rebuild of a node.
safeStopSeconds: 604800

podDisruptionBudget:
  enabled: true

service:
  type: ClusterIP
  annotations: {}

# S3 and the console need different host names.
ingress:
  className: ""
  s3:
    host: ""
    tlsSecret: ""
    annotations: {}
  console:
    host: ""
    tlsSecret: ""
    annotations: {}

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# Further settings (docs/reference/configuration.md), in the form of a container's `env`.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Cairn sizes its caches and buffers from the memory limit, or without one from the node's RAM (docs/how-to/sizing.md).
resources:
  requests:
    cpu: 500m
    memory: 2Gi
  limits:
    memory: 2Gi

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise every start visits every file of every drive.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
clusterDomain: cluster.local
