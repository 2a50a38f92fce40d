{{- if not .Values.secrets.existing }}
{{- $name := include "holdfast.secrets" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
type: Opaque
{{- /* Offline, every rendering would have new random values, so secrets-job.yaml generates them in the cluster. */}}
{{- if not (include "holdfast.offline" .) }}
# With another cluster secret, all users, keys and encrypted data would be lost.
immutable: true
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace $name).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  root-user: {{ printf "root-%s" (randAlphaNum 8 | lower) | b64enc }}
  root-password: {{ randAlphaNum 40 | b64enc }}
  cluster-secret: {{ randAlphaNum 40 | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
