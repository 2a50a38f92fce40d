{{- /* Drives that are mounted on the machines: each is bound to its node's claim, so the node stays with its machine. */}}
{{- range $set := include "holdfast.sets" . | fromJsonArray }}
{{- range $node, $host := .hosts }}
{{- range $number, $path := $set.paths }}
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: {{ $.Release.Namespace }}-{{ $set.name }}-{{ $node }}-disk{{ add1 $number }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  capacity: {storage: {{ $set.size }}}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  storageClassName: {{ include "holdfast.fullname" $ }}-local
  claimRef:
    apiVersion: v1
    kind: PersistentVolumeClaim
    namespace: {{ $.Release.Namespace }}
    name: disk{{ add1 $number }}-{{ $set.name }}-{{ $node }}
  local: {path: {{ $path }}}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions:
            - {key: kubernetes.io/hostname, operator: In, values: [{{ $host | quote }}]}
{{- end }}
{{- end }}
{{- end }}
