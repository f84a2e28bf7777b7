{{/* At most 52 characters, because Kubernetes appends a revision hash to the name of a StatefulSet to form a label. */}}
{{- define "cairn.name" -}}
{{- contains "cairn" .Release.Name | ternary .Release.Name (printf "%s-cairn" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "cairn.selector" -}}
app.kubernetes.io/name: cairn
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "cairn.labels" -}}
{{ include "cairn.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{- define "cairn.secretName" -}}
{{- .Values.existingSecret | default (include "cairn.name" .) -}}
{{- end -}}

{{/* The domain of the pods' host names. */}}
{{- define "cairn.peerDomain" -}}
{{ include "cairn.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "cairn.scheme" -}}
{{ if .Values.tls.s3Secret }}https{{ else }}http{{ end }}
{{- end -}}

{{/* The URL of ingress.s3 or ingress.console. */}}
{{- define "cairn.url" -}}
{{ if .tlsSecret }}https{{ else }}http{{ end }}://{{ .host }}
{{- end -}}

{{- define "cairn.claimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end -}}

{{/* Maps a directory under /etc/cairn to the Secret that is mounted there, if any. */}}
{{- define "cairn.secretVolumes" -}}
secrets: {{ include "cairn.secretName" . | quote }}
{{- range $volume, $secret := dict "tls" .Values.tls.s3Secret "node-tls" .Values.tls.nodeSecret "master-keys" .Values.masterKeysSecret }}
{{- if $secret }}
{{ $volume }}: {{ quote $secret }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The settings of a node, as a map. */}}
{{- define "cairn.settings" -}}
CAIRN_PEERS: "{{ include "cairn.name" . }}-{0..{{ sub .Values.replicas 1 }}}.{{ include "cairn.peerDomain" . }}:7000"
CAIRN_STATE: /data/state
CAIRN_LISTEN: ":9000"
CAIRN_METRICS: ":9200"
CAIRN_CLUSTER_SECRET_FILE: /etc/cairn/secrets/cluster-secret
CAIRN_ROOT_ACCESS_KEY_FILE: /etc/cairn/secrets/root-access-key
CAIRN_ROOT_SECRET_KEY_FILE: /etc/cairn/secrets/root-secret-key
{{- if .Values.masterKeysSecret }}
CAIRN_MASTER_KEYS: /etc/cairn/master-keys/master.keys
{{- end }}
{{- if .Values.tls.s3Secret }}
CAIRN_TLS_CERT: /etc/cairn/tls/tls.crt
CAIRN_TLS_KEY: /etc/cairn/tls/tls.key
{{- end }}
{{- if .Values.tls.nodeSecret }}
CAIRN_NODE_CERT: /etc/cairn/node-tls/tls.crt
CAIRN_NODE_KEY: /etc/cairn/node-tls/tls.key
CAIRN_NODE_CA: /etc/cairn/node-tls/ca.crt
{{- end }}
{{- if .Values.apply }}
CAIRN_APPLY: /etc/cairn/apply/apply.toml
{{- end }}
{{- with .Values.defaultBuckets }}
CAIRN_DEFAULT_BUCKETS: {{ join "," . | quote }}
{{- end }}
{{- with .Values.trustedProxies }}
CAIRN_TRUSTED_PROXIES: {{ join "," . | quote }}
{{- end }}
{{- if .Values.ingress.s3.host }}
CAIRN_S3_URL: {{ include "cairn.url" .Values.ingress.s3 }}
{{- end }}
{{- if .Values.ingress.console.host }}
CAIRN_CONSOLE_URL: {{ include "cairn.url" .Values.ingress.console }}
{{- end }}
{{- end -}}
