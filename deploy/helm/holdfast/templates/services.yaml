# The client service. It routes to ready nodes only.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.fullname" . }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    holdfast/service: clients
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: s3, port: 9000, targetPort: s3}
    - {name: console, port: 9001, targetPort: console}
{{- if not (include "holdfast.isSingle" .) }}
---
# DNS names for traffic between nodes, which must reach each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.fullname" . }}-nodes
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: peers, port: 9002, targetPort: peers}
{{- end }}
