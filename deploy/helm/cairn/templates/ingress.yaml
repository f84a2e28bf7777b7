{{- $ingress := .Values.ingress }}
{{- if and $ingress.s3.host (eq $ingress.s3.host $ingress.console.host) }}
{{- fail "ingress.s3.host and ingress.console.host must differ: an HTML object could otherwise act as a user of the console" }}
{{- end }}
{{- range $port, $route := pick $ingress "s3" "console" }}
{{- if $route.host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "cairn.name" $ }}-{{ $port }}
  labels: {{- include "cairn.labels" $ | nindent 4 }}
  {{- with $route.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $route.tlsSecret }}
  tls:
    - hosts: [{{ quote $route.host }}]
      secretName: {{ quote . }}
  {{- end }}
  rules:
    - host: {{ quote $route.host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ include "cairn.name" $ }}
                port:
                  name: {{ $port }}
{{- end }}
{{- end }}
