# Values that enable every optional part of the Helm chart.
image: {tag: "1", pullSecrets: [registry]}
drives: {count: 2, storageClass: local}
existingSecret: own-secrets
masterKeysSecret: master-keys
defaultBuckets: [first, second]
apply: |
  [buckets.applied]
tls: {s3Secret: s3-tls, nodeSecret: node-tls}
trustedProxies: [10.0.0.0/8, "fd00::/8"]
zones: {enabled: true}
antiAffinity: preferred
service: {type: LoadBalancer, annotations: {example.org/a: b}}
ingress:
  className: example
  s3: {host: s3.example.org, tlsSecret: s3-tls, annotations: {example.org/a: b}}
  console: {host: console.example.org, tlsSecret: s3-tls}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
extraEnv: [{name: CAIRN_LOG_FORMAT, value: json}]
extraVolumes: [{name: logs, emptyDir: {}}]
extraVolumeMounts: [{name: logs, mountPath: /logs}]
podAnnotations: {example.org/a: b}
podLabels: {team: storage}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: storage, operator: Exists}]
priorityClassName: system-cluster-critical
