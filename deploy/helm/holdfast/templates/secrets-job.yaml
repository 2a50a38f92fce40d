{{- define "holdfast.secretsPod" -}}
{{- $name := include "holdfast.secrets" . -}}
# Without the nodes' labels: the services and the disruption budget must not select this pod.
metadata:
  labels: {app.kubernetes.io/name: holdfast-secrets}
spec:
  serviceAccountName: {{ $name }}
  restartPolicy: OnFailure
  {{- include "holdfast.jobPodSpec" . | nindent 2 }}
  containers:
    - name: generate
      {{- include "holdfast.image" . | nindent 6 }}
      command:
        - python
        - -c
        - {{ .Files.Get "files/generate_secrets.py" | toJson }}
      args: [/var/run/secrets/kubernetes.io/serviceaccount, {{ .Release.Namespace | quote }}, {{ $name }}]
      resources:
        requests: {cpu: 50m, memory: 64Mi}
        limits: {memory: 64Mi}
      securityContext: {{- include "holdfast.containerSecurityContext" . | nindent 8 }}
{{- end }}

{{- if and (not .Values.secrets.existing) (include "holdfast.offline" .) }}
{{- $name := include "holdfast.secrets" . }}
{{- $pod := include "holdfast.secretsPod" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job's pod is immutable, so another image or setting needs another Job.
  name: {{ $name }}-{{ sha256sum $pod | trunc 8 }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  template: {{- $pod | nindent 4 }}
{{- end }}
