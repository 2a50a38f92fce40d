{{- $fullname := include "holdfast.fullname" . }}
{{- $domain := include "holdfast.domain" . }}
{{- $certificate := include "holdfast.certificate" . }}
{{- $scheme := include "holdfast.scheme" . }}
{{- $policy := include "holdfast.admissionPolicy" . }}
{{- range include "holdfast.sets" . | fromJsonArray }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .name }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
  annotations:
    {{- include "holdfast.removals" $ | nindent 4 }}
    {{- with include "holdfast.addedNodes" $ }}
    holdfast/added-nodes: {{ . }}
    {{- end }}
    {{- with $policy }}
    holdfast/admission-policy: {{ . }}
    {{- end }}
    # The admission policy cannot deny a deletion without also denying `helm uninstall`.
    argocd.argoproj.io/sync-options: Prune=false
spec:
  serviceName: {{ $fullname }}-nodes
  replicas: {{ .nodes }}
  podManagementPolicy: Parallel # bootstrap needs all nodes; upgrades still proceed one pod at a time
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- include "holdfast.selector" $ | nindent 6 }}
      holdfast/set: {{ .name }}
  template:
    metadata:
      labels:
        {{- include "holdfast.labels" $ | nindent 8 }}
        holdfast/set: {{ .name }}
      {{- with $.Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "holdfast.nodePodSpec" $ | nindent 6 }}
      # `holdfast node stop --wait` can take two times ten minutes, and shutdown a few more seconds.
      terminationGracePeriodSeconds: {{ include "holdfast.sparesOne" $ | empty | ternary 30 1260 }}
      {{- with merge (deepCopy .nodeSelector) $.Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq $.Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "holdfast.selector" $ | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "holdfast.selector" $ | nindent 20 }}
          {{- end }}
      containers:
        - name: holdfast
          {{- include "holdfast.image" $ | nindent 10 }}
          command: [holdfast]
          args: [serve]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: HOLDFAST_VOLUMES
              {{- if .isAdded }}
              value: "{{ include "holdfast.volumes" $ }} + {{ with .site }}{{ . }}={{ end }}$(POD_NAME).{{ $domain }}:9002/data/disk{1...{{ .drives }}}"
            - name: HOLDFAST_JOIN_POOL
              value: {{ add1 .pool | quote }}
              {{- else }}
              value: {{ include "holdfast.volumes" $ | quote }}
              {{- end }}
            - name: HOLDFAST_NODE
              value: $(POD_NAME).{{ $domain }}:9002
            - name: HOLDFAST_ENDPOINT # for the CLI
              value: {{ $scheme }}://$(POD_NAME).{{ $domain }}:9000
            {{- include "holdfast.rootEnv" $ | nindent 12 }}
            - name: HOLDFAST_CLUSTER_SECRET_FILE
              value: /etc/holdfast/secrets/cluster-secret
            - name: HOLDFAST_CLUSTER_SECRET_PREVIOUS
              valueFrom:
                secretKeyRef: {name: {{ include "holdfast.secrets" $ }}, key: cluster-secret-previous, optional: true}
            - name: HOLDFAST_MEMORY_LIMIT
              value: {{ $.Values.memoryLimit | quote }}
            {{- with $.Values.parity }}
            - name: HOLDFAST_PARITY
              value: {{ . | quote }}
            {{- end }}
            {{- if $certificate }}
            - name: HOLDFAST_TLS_CERTIFICATE
              value: /etc/holdfast/tls/tls.crt
            - name: HOLDFAST_TLS_KEY
              value: /etc/holdfast/tls/tls.key
            - name: HOLDFAST_TLS_CA
              value: /etc/holdfast/tls/ca.crt
            {{- end }}
            {{- include "holdfast.settingsEnv" $ | trim | nindent 12 }}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: console, containerPort: 9001}
            - {name: peers, containerPort: 9002}
          {{- include "holdfast.probes" $ | nindent 10 }}
          {{- if include "holdfast.sparesOne" $ }}
          lifecycle:
            preStop:
              exec: # delays any termination (upgrade, drain or deletion) until the cluster tolerates it
                command: [sh, -c, 'exec holdfast node stop --wait "$HOLDFAST_NODE"']
          {{- end }}
          resources: {{- toYaml $.Values.resources | nindent 12 }}
          securityContext: {{- include "holdfast.containerSecurityContext" $ | nindent 12 }}
          volumeMounts:
            {{- range untilStep 1 (int (add1 .drives)) 1 }}
            - {name: disk{{ . }}, mountPath: /data/disk{{ . }}}
            {{- end }}
            {{- include "holdfast.nodeMounts" $ | nindent 12 }}
      volumes: {{- include "holdfast.nodeVolumes" $ | nindent 8 }}
  volumeClaimTemplates:
    {{- $set := . }}
    {{- range untilStep 1 (int (add1 .drives)) 1 }}
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: disk{{ . }}
        labels: {{- include "holdfast.selector" $ | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- if $set.paths }}
        storageClassName: {{ $fullname }}-local
        {{- else if $set.storageClass }}
        storageClassName: {{ $set.storageClass }}
        {{- end }}
        resources: {requests: {storage: {{ $set.size }}}}
    {{- end }}
{{- end }}
