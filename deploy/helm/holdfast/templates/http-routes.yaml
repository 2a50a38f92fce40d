{{- with $route := .Values.httpRoute }}
{{- if .enabled }}
{{- $fullname := include "holdfast.fullname" $ }}
{{- range $name, $host := dict "s3" .host "console" .consoleHost }}
{{- if $host }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: {{ $fullname }}-{{ $name }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
  {{- with $route.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  parentRefs: {{- toYaml $route.parentRefs | nindent 4 }}
  hostnames: [{{ $host | quote }}]
  rules:
    - backendRefs: [{name: {{ $fullname }}, port: {{ eq $name "s3" | ternary 9000 9001 }}}]
      timeouts: {request: 0s} # a large transfer may take hours, and the node ends one that stalls
{{- end }}
{{- end }}
{{- end }}
{{- end }}
