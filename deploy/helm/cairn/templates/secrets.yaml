{{- $name := include "cairn.name" . }}
{{- if not .Values.existingSecret }}
{{- $current := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "cairn.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and a new installation on them needs the same secrets.
    helm.sh/resource-policy: keep
data:
  cluster-secret: {{ get $current "cluster-secret" | default (randAlphaNum 64 | b64enc) | quote }}
  root-access-key: {{ get $current "root-access-key" | default (randAlphaNum 20 | upper | b64enc) | quote }}
  root-secret-key: {{ get $current "root-secret-key" | default (randAlphaNum 40 | b64enc) | quote }}
{{- end }}
{{- if .Values.apply }}
---
# A Secret, because the file may contain secret keys.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-apply
  labels: {{- include "cairn.labels" . | nindent 4 }}
data:
  apply.toml: {{ b64enc .Values.apply | quote }}
{{- end }}
