{{- if include "holdfast.isSingle" . }}
{{- $fullname := include "holdfast.fullname" . }}
{{- $secrets := include "holdfast.secrets" . }}
{{- if not .Values.single.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "holdfast.claim" . }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.single.storageClass }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources: {requests: {storage: {{ .Values.single.size | default "10Gi" }}}}
{{- end }}
---
# Unlike a Deployment, a StatefulSet starts no second pod while the first may still write to the claim.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $fullname }}
  labels: {{- include "holdfast.labels" . | nindent 4 }}
spec:
  serviceName: {{ $fullname }}
  replicas: 1
  podManagementPolicy: Parallel # otherwise an upgrade cannot replace a pod that fails to start
  selector:
    matchLabels: {{- include "holdfast.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "holdfast.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "holdfast.nodePodSpec" . | nindent 6 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if and .Values.single.existingClaim (not .Values.single.ignoreMinio) }}
      initContainers:
        - name: check-claim
          {{- include "holdfast.image" . | nindent 10 }}
          command:
            - python
            - -c
            - {{ .Files.Get "files/check_claim.py" | toJson }}
          args: [/claim, {{ .Values.single.subPath | default "" | quote }}]
          terminationMessagePolicy: FallbackToLogsOnError # for `kubectl describe pod`
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "holdfast.containerSecurityContext" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /claim, readOnly: true}
      {{- end }}
      containers:
        - name: holdfast
          {{- include "holdfast.image" . | nindent 10 }}
          command: [holdfast]
          args: [server, /data] # the MinIO way, which takes over MinIO's data
          env:
            {{- include "holdfast.rootEnv" . | nindent 12 }}
            {{- /* Otherwise the node keeps a secret of its own on the claim, which then needs nothing else to be read. */}}
            {{- if .Values.secrets.existing }}
            - name: HOLDFAST_CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: {{ $secrets }}, key: cluster-secret, optional: true}}
            - name: HOLDFAST_CLUSTER_SECRET_PREVIOUS
              valueFrom: {secretKeyRef: {name: {{ $secrets }}, key: cluster-secret-previous, optional: true}}
            {{- end }}
            - name: HOLDFAST_MEMORY_LIMIT
              value: {{ .Values.memoryLimit | quote }}
            {{- if include "holdfast.certificate" . }}
            - name: HOLDFAST_TLS_CERTIFICATE
              value: /etc/holdfast/tls/tls.crt
            - name: HOLDFAST_TLS_KEY
              value: /etc/holdfast/tls/tls.key
            {{- end }}
            {{- include "holdfast.settingsEnv" . | trim | nindent 12 }}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: console, containerPort: 9001}
          {{- include "holdfast.probes" . | nindent 10 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- include "holdfast.containerSecurityContext" . | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /data
              {{- with .Values.single.subPath }}
              subPath: {{ . | quote }}
              {{- end }}
            {{- include "holdfast.nodeMounts" . | nindent 12 }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: {{ include "holdfast.claim" . | quote }}}
        {{- include "holdfast.nodeVolumes" . | nindent 8 }}
{{- end }}
