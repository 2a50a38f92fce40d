{{- define "holdfast.fullname" -}}
{{- if contains .Chart.Name .Release.Name }}{{ .Release.Name | trunc 30 | trimSuffix "-" }}
{{- else }}{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 30 | trimSuffix "-" }}{{ end }}
{{- end }}

{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "holdfast.labels" -}}
{{ include "holdfast.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- /* Where a node's name goes on behind that of its pod. */}}
{{- define "holdfast.domain" -}}
{{ include "holdfast.fullname" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "holdfast.secrets" -}}
{{ .Values.secrets.existing | default (printf "%s-secrets" (include "holdfast.fullname" .)) }}
{{- end }}

{{- /* The secret with the certificate; nothing without TLS. */}}
{{- define "holdfast.certificate" -}}
{{- if .Values.tls.existing }}{{ .Values.tls.existing }}
{{- else if .Values.tls.issuer }}{{ include "holdfast.fullname" . }}-tls{{ end }}
{{- end }}

{{- define "holdfast.scheme" -}}
{{ include "holdfast.certificate" . | empty | ternary "http" "https" }}
{{- end }}

{{- /*
The StatefulSets, in the order of HOLDFAST_VOLUMES: one for each pool, or for each site of a pool. JSON.
*/}}
{{- define "holdfast.sets" -}}
{{- $sets := list }}
{{- $fullname := include "holdfast.fullname" . }}
{{- range $number, $pool := .Values.pools }}
{{- $parts := $pool.sites | default (list (dict "nodes" $pool.nodes "hosts" $pool.hosts)) }}
{{- range $parts }}
{{- $name := printf "%s-%s" $fullname $pool.name }}
{{- if .name }}{{ $name = printf "%s-%s" $name .name }}{{ end }}
{{- if ne (len (.hosts | default list)) (ternary (int .nodes) 0 (not (empty $pool.paths))) }}
{{- fail (printf "pool %s: `paths` go with as many `hosts` as there are nodes" $pool.name) }}
{{- end }}
{{- if and $pool.paths (ne (len $pool.paths) (int $pool.drives)) }}
{{- fail (printf "pool %s: give as many `paths` as there are drives" $pool.name) }}
{{- end }}
{{- $sets = append $sets (dict "name" $name "pool" $number "site" (.name | default "") "nodes" (int .nodes)
      "drives" (int $pool.drives) "size" $pool.size "storageClass" ($pool.storageClass | default "")
      "hosts" (.hosts | default list) "paths" ($pool.paths | default list) "nodeSelector" (.nodeSelector | default dict)) }}
{{- end }}
{{- end }}
{{- toJson $sets }}
{{- end }}

{{- define "holdfast.volumes" -}}
{{- $domain := include "holdfast.domain" . }}
{{- $before := 0 }}
{{- range $number, $set := include "holdfast.sets" . | fromJsonArray }}
{{- if ne (int .pool) $before }} +{{ end }}
{{- if $number }} {{ end }}
{{- if .site }}{{ .site }}={{ end }}
{{- .name }}-{0...{{ sub .nodes 1 }}}.{{ $domain }}:9002/data/disk{1...{{ .drives }}}
{{- $before = int .pool }}
{{- end }}
{{- end }}

{{- /*
"yes" where the cluster can be written to without any one node: as erasure/geometry.py has it, pools of three nodes and
more with at least the parity that makes up for one node's drives in a set.
*/}}
{{- define "holdfast.sparesOne" -}}
{{- $spares := true }}
{{- range $number, $pool := .Values.pools }}
{{- $nodes := 0 }}
{{- range $pool.sites | default (list $pool) }}{{ $nodes = add $nodes .nodes }}{{ end }}
{{- $group := 1 }}
{{- range untilStep 1 17 1 }}{{ if not (mod $nodes .) }}{{ $group = . }}{{ end }}{{ end }}
{{- $shards := 1 }}
{{- range untilStep 1 17 1 }}
{{- if and (not (mod $pool.drives .)) (le (mul $group .) 16) }}{{ $shards = . }}{{ end }}
{{- end }}
{{- if lt (int $nodes) 3 }}{{ $spares = false }}{{ end }}
{{- if and (not $number) $.Values.parity (lt (int $.Values.parity) (int $shards)) }}{{ $spares = false }}{{ end }}
{{- end }}
{{- if $spares }}yes{{ end }}
{{- end }}
