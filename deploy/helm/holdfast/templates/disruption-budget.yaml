{{- /* For a single pod, a budget could only block every drain of its machine. */}}
{{- if and .Values.disruptionBudget (not (include "holdfast.isSingle" .)) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "holdfast.fullname" . }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  # Applies across all pools and sites.
  maxUnavailable: {{ include "holdfast.sparesOne" . | empty | ternary 0 1 }}
  selector:
    matchLabels: {{- include "holdfast.selector" . | nindent 6 }}
{{- end }}
