{{- /* The parts that the pods of pools, the single pod and the Jobs share. */}}

{{- /* The defaults are here because `helm upgrade --reuse-values` ignores new defaults in values.yaml. */}}
{{- define "holdfast.podSecurityContext" -}}
{{- $context := dict "runAsNonRoot" true "runAsUser" 1500 "runAsGroup" 1500 "fsGroup" 1500
      "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- range $name, $value := .Values.podSecurityContext }}
{{- if kindIs "invalid" $value }}{{ $_ := unset $context $name }}{{ else }}{{ $_ := set $context $name $value }}{{ end }}
{{- end }}
{{- toYaml $context }}
{{- end }}

{{- define "holdfast.containerSecurityContext" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{- define "holdfast.image" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- /* A Job may run wherever a node may. */}}
{{- define "holdfast.jobPodSpec" -}}
securityContext: {{- include "holdfast.podSecurityContext" . | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "holdfast.nodePodSpec" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- include "holdfast.podSecurityContext" . | nindent 2 }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ . | quote }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "holdfast.probes" -}}
{{- $scheme := include "holdfast.scheme" . | upper -}}
startupProbe:
  httpGet: {path: /health/live, port: s3, scheme: {{ $scheme }}}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 150
livenessProbe:
  httpGet: {path: /health/live, port: s3, scheme: {{ $scheme }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
# Readiness checks reads, so that nodes without a write quorum keep serving them.
readinessProbe:
  httpGet: {path: /health/ready, port: s3, scheme: {{ $scheme }}}
  periodSeconds: 5
  timeoutSeconds: 3
  failureThreshold: 2
{{- end }}

{{- define "holdfast.rootEnv" -}}
- name: HOLDFAST_ROOT_USER_FILE
  value: /etc/holdfast/secrets/{{ include "holdfast.userKey" . }}
- name: HOLDFAST_ROOT_PASSWORD_FILE
  value: /etc/holdfast/secrets/{{ include "holdfast.passwordKey" . }}
{{- end }}

{{- /* A setting as the node reads it. YAML turns on and off into booleans, and Helm every number into a float. */}}
{{- define "holdfast.settingText" -}}
{{- if kindIs "string" . }}{{ . }}
{{- else if kindIs "bool" . }}{{ ternary "on" "off" . }}
{{- else if and (kindIs "slice" .) (deepEqual (toJson .) (toStrings . | toJson)) }}{{ join " " . }}
{{- else if not (kindIs "invalid" .) }}{{ toJson . }}
{{- end }}
{{- end }}

{{- /* `settings` and `extraEnv`, with the defaults that an Ingress or HTTPRoute implies. */}}
{{- define "holdfast.settingsEnv" -}}
{{- $settings := deepCopy (.Values.settings | default dict) }}
{{- $given := dict }}
{{- range .Values.extraEnv }}{{ $_ := set $given .name true }}{{ end }}
{{- range $name, $value := include "holdfast.publicSettings" . | fromJson }}
{{- if not (or (hasKey $settings $name) (hasKey $given (printf "HOLDFAST_%s" (upper $name)))) }}
{{- $_ := set $settings $name $value }}
{{- end }}
{{- end }}
{{- range $name, $value := $settings }}
- name: HOLDFAST_{{ upper $name }}
  value: {{ include "holdfast.settingText" $value | toJson }}
{{- end }}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "holdfast.nodeMounts" -}}
- {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
{{- if include "holdfast.certificate" . }}
- {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
{{- end }}
- {name: tmp, mountPath: /tmp}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "holdfast.nodeVolumes" -}}
- name: secrets
  secret: {secretName: {{ include "holdfast.secrets" . }}, defaultMode: 0440}
{{- with include "holdfast.certificate" . }}
- name: tls
  secret: {secretName: {{ . }}, defaultMode: 0440}
{{- end }}
- name: tmp
  emptyDir: {}
{{- with .Values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}
