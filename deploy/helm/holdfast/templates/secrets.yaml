{{- if not .Values.secrets.existing }}
{{- $name := include "holdfast.secrets" . }}
{{- $there := lookup "v1" "Secret" .Release.Namespace $name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
type: Opaque
# Tools that render the chart without a look at the cluster would make new values each time. Kubernetes refuses them:
# with another cluster secret all users, keys and encrypted data would be lost.
immutable: true
data:
  {{- if $there }}
  {{- toYaml $there.data | nindent 2 }}
  {{- else }}
  root-user: {{ printf "root-%s" (randAlphaNum 8 | lower) | b64enc }}
  root-password: {{ randAlphaNum 40 | b64enc }}
  cluster-secret: {{ randAlphaNum 40 | b64enc }}
  {{- end }}
{{- end }}
