{{- if and .Values.tls.issuer (not .Values.tls.existing) }}
{{- $fullname := include "holdfast.fullname" . }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $fullname }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations: {{- include "holdfast.removals" . | nindent 4 }}
spec:
  secretName: {{ include "holdfast.certificate" . }}
  issuerRef: {{- toYaml .Values.tls.issuer | nindent 4 }}
  usages: [digital signature, key encipherment, server auth, client auth] # nodes are both servers and clients
  dnsNames:
    {{- range $set := include "holdfast.sets" . | fromJsonArray }}
    {{- range until (int .nodes) }}
    - {{ $set.name }}-{{ . }}.{{ include "holdfast.domain" $ }}
    {{- end }}
    {{- end }}
    - {{ $fullname }}
    - {{ $fullname }}.{{ .Release.Namespace }}
    - {{ $fullname }}.{{ .Release.Namespace }}.svc
    - {{ $fullname }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
    {{- range .Values.tls.names }}
    - {{ . | quote }}
    {{- end }}
{{- end }}
