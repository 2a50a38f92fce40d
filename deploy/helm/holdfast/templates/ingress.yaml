{{- with .Values.ingress }}
{{- if .enabled }}
{{- $fullname := include "holdfast.fullname" $ }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $fullname }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
  {{- with .annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  {{- if ne (toString .tls) "false" }}
  tls:
    - hosts: {{ list .host .consoleHost | compact | toJson }}
      {{- with .tlsSecret }}
      secretName: {{ . | quote }}
      {{- end }}
  {{- end }}
  rules:
    {{- range $port, $host := dict "s3" .host "console" .consoleHost }}
    {{- if $host }}
    - host: {{ $host | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: {{ $fullname }}, port: {name: {{ $port }}}}}
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
