{{- /* Local drives. Each volume is bound to its node's claim, which pins the node to its host. */}}
{{- range $set := include "holdfast.sets" . | fromJsonArray }}
{{- range $node, $host := .hosts }}
{{- range $number, $path := $set.paths }}
{{- $name := printf "%s-%s-%d-disk%d" $.Release.Namespace $set.name $node (add1 $number) }}
{{- with (lookup "v1" "PersistentVolume" "" $name).spec }}
{{- $machine := first (first (first .nodeAffinity.required.nodeSelectorTerms).matchExpressions).values }}
{{- if or (ne .local.path $path) (ne $machine $host) }}
{{- fail (printf "the PersistentVolume %s is %s on %s, and Kubernetes cannot move it. Restore `hosts` and `paths`. To replace the machine or the drive, delete this volume, its claim and the pod %s-%d first, one node at a time (docs/deploy/kubernetes.md)" $name .local.path $machine $set.name $node) }}
{{- end }}
{{- end }}
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: {{ $name }}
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
