apiVersion: v1
kind: Service
metadata:
  name: {{ include "cairn.name" . }}
  labels: {{- include "cairn.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "cairn.selector" . | nindent 4 }}
  ports:
    - {name: s3, port: 9000, targetPort: s3, appProtocol: {{ include "cairn.scheme" . }}}
    - {name: console, port: 9100, targetPort: console, appProtocol: {{ include "cairn.scheme" . }}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "cairn.name" . }}-peers
  labels:
    {{- include "cairn.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "cairn.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 7000, targetPort: peer}
    - {name: metrics, port: 9200, targetPort: metrics}
