{{- /*
Applies `declare`. This is no hook: with --wait, Helm runs a hook only when the application is ready, and that may need
its bucket first.
*/}}

{{- /* Removes the nulls from a table, with which values omit what a parent chart declares. */}}
{{- define "holdfast.dropNulls" -}}
{{- range $name, $value := . }}
{{- if kindIs "invalid" $value }}{{ $_ := unset $ $name }}
{{- else if kindIs "map" $value }}{{ include "holdfast.dropNulls" $value }}{{ end }}
{{- end }}
{{- end }}

{{- /* The file for `holdfast config apply`, and the Secrets that its keys name. JSON, as toToml writes 30 as 30.0. */}}
{{- define "holdfast.declaration" -}}
{{- $file := deepCopy .Values.declare }}
{{- include "holdfast.dropNulls" $file }}
{{- $secrets := list }}
{{- range $user, $fields := $file.users }}
{{- range $key := ($fields).keys }}
{{- if or .secret_file (and .secret .secret_from) }}
{{- fail (printf "declare.users.%s: give the key %s either `secret_from` or `secret`" $user .id) }}
{{- end }}
{{- with .secret_from }}
{{- $path := printf "key-%d" (len $secrets) }}
{{- /* Revoking a key must not wait for its Secret, which may be deleted already. */}}
{{- $isRevoked := eq (toString $key.enabled) "false" }}
{{- $secrets = append $secrets (dict "name" (tpl .name $) "optional" $isRevoked "items" (list (dict "key" .key "path" $path))) }}
{{- $_ := set (unset $key "secret_from") "secret_file" $path }}
{{- end }}
{{- end }}
{{- end }}
{{- dict "text" (toPrettyJson $file) "secrets" $secrets | toJson }}
{{- end }}

{{- /* The node refuses requests for another region than its own. Later sources take precedence, as they do there. */}}
{{- define "holdfast.regionEnv" -}}
{{- $given := dict }}
{{- with (.Values.settings).region }}{{ $_ := set $given "HOLDFAST_REGION" (dict "value" (toString .)) }}{{ end }}
{{- range .Values.extraEnv }}{{ if or .value .valueFrom }}{{ $_ := set $given .name . }}{{ end }}{{ end }}
{{- $region := dict }}
{{- if include "holdfast.isSingle" . }}
{{- range list "MINIO_REGION" "MINIO_REGION_NAME" "MINIO_SITE_REGION" }}{{ $region = get $given . | default $region }}{{ end }}
{{- end }}
{{- with get $given "HOLDFAST_REGION" | default $region }}
- {{ merge (dict "name" "HOLDFAST_REGION") . | toJson }}
{{- end }}
{{- end }}

{{- define "holdfast.declarePod" -}}
{{- $certificate := include "holdfast.certificate" . -}}
# Without the nodes' labels: the services and the disruption budget must not select this pod.
metadata:
  labels: {app.kubernetes.io/name: holdfast-declare, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
spec:
  restartPolicy: Never # which keeps the log of each attempt
  terminationGracePeriodSeconds: 1 # a replaced Job must not apply its file after the new one, and may stop at any step
  enableServiceLinks: false
  automountServiceAccountToken: false
  {{- with .Values.serviceAccountName }}
  serviceAccountName: {{ . | quote }}
  {{- end }}
  {{- include "holdfast.jobPodSpec" . | nindent 2 }}
  containers:
    - name: apply
      {{- include "holdfast.image" . | nindent 6 }}
      command: [holdfast]
      args: [config, apply, /etc/holdfast/declare/declare.json, --wait-ready, 10m, --check-keys]
      env:
        - name: HOLDFAST_ENDPOINT
          value: {{ include "holdfast.endpoint" . }}
        {{- include "holdfast.rootEnv" . | nindent 8 }}
        {{- include "holdfast.regionEnv" . | trim | nindent 8 }}
        {{- if $certificate }}
        - name: SSL_CERT_FILE # may be missing, as the Secret of a public certificate has no CA
          value: /etc/holdfast/tls/ca.crt
        {{- end }}
      resources:
        requests: {cpu: 50m, memory: 128Mi}
        limits: {memory: 256Mi}
      securityContext: {{- include "holdfast.containerSecurityContext" . | nindent 8 }}
      volumeMounts:
        - {name: declare, mountPath: /etc/holdfast/declare, readOnly: true}
        - {name: secrets, mountPath: /etc/holdfast/secrets, readOnly: true}
        {{- if $certificate }}
        - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
        {{- end }}
  volumes:
    - name: declare
      projected:
        defaultMode: 0440
        sources:
          - secret: {name: {{ include "holdfast.declareSecret" . }}}
          {{- range (include "holdfast.declaration" . | fromJson).secrets }}
          - secret: {{ toJson . }}
          {{- end }}
    - name: secrets
      secret:
        secretName: {{ include "holdfast.secrets" . }}
        defaultMode: 0440
        items: # the pod starts only when they exist
          {{- range list (include "holdfast.userKey" .) (include "holdfast.passwordKey" .) }}
          - {key: {{ quote . }}, path: {{ quote . }}}
          {{- end }}
    {{- with $certificate }}
    - name: tls
      secret: {secretName: {{ . }}, optional: true, items: [{key: ca.crt, path: ca.crt}]}
    {{- end }}
{{- end }}

{{- define "holdfast.declareSecret" -}}
{{ include "holdfast.fullname" . }}-declare-{{ include "holdfast.declaration" . | sha256sum | trunc 8 }}
{{- end }}

{{- if .Values.declare }}
{{- $pod := include "holdfast.declarePod" . }}
{{- $store := "" }}
{{- if include "holdfast.isSingle" . }}{{ $store = print (include "holdfast.claim" .) (.Values.single.subPath | default "") }}{{ end }}
# A Secret, because the file may contain secret keys.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "holdfast.declareSecret" . }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
type: Opaque
data:
  declare.json: {{ (include "holdfast.declaration" . | fromJson).text | b64enc }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A Job runs once, and its pod is immutable. Argo CD has no revisions, so the name also covers the other inputs.
  name: {{ include "holdfast.fullname" . }}-declare-{{ print .Release.Revision $pod $store | sha256sum | trunc 8 }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  podFailurePolicy:
    rules:
      # The exit code of an invalid file, which another attempt would not repair.
      - {action: FailJob, onExitCodes: {operator: In, values: [2]}}
  template: {{- $pod | nindent 4 }}
{{- end }}
