{{- define "holdfast.fullname" -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if contains .Chart.Name .Release.Name }}{{ .Release.Name | trunc 30 | trimSuffix "-" }}
{{- else }}{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 30 | trimSuffix "-" }}{{ end }}
{{- end }}

{{- /* "yes" for one pod in place of the pools. The parentheses allow for `helm upgrade --reuse-values`. */}}
{{- define "holdfast.isSingle" -}}
{{- if (.Values.single).enabled }}yes{{ end }}
{{- end }}

{{- /* The chart's name is its alias in a parent chart, so the single pods of one release differ in this label. */}}
{{- define "holdfast.selector" -}}
app.kubernetes.io/name: {{ include "holdfast.isSingle" . | empty | ternary "holdfast" (printf "%s-single" .Chart.Name) }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "holdfast.labels" -}}
{{ include "holdfast.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- /* The DNS suffix that follows a pod's name in its node name. */}}
{{- define "holdfast.domain" -}}
{{ include "holdfast.fullname" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "holdfast.secrets" -}}
{{ tpl (.Values.secrets.existing | default "") . | default (printf "%s-secrets" (include "holdfast.fullname" .)) }}
{{- end }}

{{- define "holdfast.userKey" -}}
{{ .Values.secrets.userKey | default "root-user" }}
{{- end }}

{{- define "holdfast.passwordKey" -}}
{{ .Values.secrets.passwordKey | default "root-password" }}
{{- end }}

{{- /* The name of the single pod's PersistentVolumeClaim. */}}
{{- define "holdfast.claim" -}}
{{ tpl (.Values.single.existingClaim | default "") . | default (printf "%s-data" (include "holdfast.fullname" .)) }}
{{- end }}

{{- /* The name of the TLS Secret, or empty without TLS. */}}
{{- define "holdfast.certificate" -}}
{{- if .Values.tls.existing }}{{ .Values.tls.existing }}
{{- else if .Values.tls.issuer }}{{ include "holdfast.fullname" . }}-tls{{ end }}
{{- end }}

{{- define "holdfast.scheme" -}}
{{ include "holdfast.certificate" . | empty | ternary "http" "https" }}
{{- end }}

{{- /* The S3 URL inside the Kubernetes cluster. Parent charts use it too. */}}
{{- define "holdfast.endpoint" -}}
{{ include "holdfast.scheme" . }}://{{ include "holdfast.fullname" . }}.{{ .Release.Namespace }}.svc:9000
{{- end }}

{{- /* The settings for the public hosts, of the Ingress if there are both. JSON. */}}
{{- define "holdfast.publicSettings" -}}
{{- $settings := dict }}
{{- range list .Values.httpRoute .Values.ingress }}
{{- if (.).enabled }}
{{- $scheme := eq (toString .tls) "false" | ternary "http" "https" }}
{{- $_ := set $settings "proxied_metrics" "refuse" }}
{{- $_ := set $settings "s3_url" (printf "%s://%s" $scheme .host) }}
{{- with .consoleHost }}{{ $_ := set $settings "console_url" (printf "%s://%s" $scheme .) }}{{ end }}
{{- end }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{- /*
The StatefulSets, in the order of HOLDFAST_VOLUMES: one for each pool, or for each site of a pool. Its `addedNodes`
have another one, which that list omits, so that no other pod changes. Empty for a single pod. JSON.
*/}}
{{- define "holdfast.sets" -}}
{{- $sets := list }}
{{- $fullname := include "holdfast.fullname" . }}
{{- range $number, $pool := include "holdfast.isSingle" . | empty | ternary .Values.pools list }}
{{- $parts := $pool.sites | default (list (dict "nodes" $pool.nodes "addedNodes" $pool.addedNodes "hosts" $pool.hosts)) }}
{{- if and $pool.sites $pool.addedNodes }}
{{- fail (printf "pool %s: set `addedNodes` in one of its `sites`" $pool.name) }}
{{- end }}
{{- range $parts }}
{{- $name := printf "%s-%s" $fullname $pool.name }}
{{- if .name }}{{ $name = printf "%s-%s" $name .name }}{{ end }}
{{- if ne (len (.hosts | default list)) (ternary (add .nodes (int .addedNodes) | int) 0 (not (empty $pool.paths))) }}
{{- fail (printf "pool %s: `hosts` and `paths` must be set together, with as many `hosts` as there are nodes, including `addedNodes`" $pool.name) }}
{{- end }}
{{- if and $pool.paths (ne (len $pool.paths) (int $pool.drives)) }}
{{- fail (printf "pool %s: list as many `paths` as there are drives" $pool.name) }}
{{- end }}
{{- $hosts := .hosts | default list }}
{{- $first := min .nodes (len $hosts) | int }}
{{- $set := dict "name" $name "pool" $number "site" (.name | default "") "nodes" (int .nodes)
      "drives" (int $pool.drives) "size" $pool.size "storageClass" ($pool.storageClass | default "")
      "hosts" (slice $hosts 0 $first) "paths" ($pool.paths | default list) "nodeSelector" (.nodeSelector | default dict) }}
{{- $sets = append $sets $set }}
{{- if .addedNodes }}
{{- $added := dict "name" (printf "%s-added" $name) "isAdded" true "nodes" (int .addedNodes) "hosts" (slice $hosts $first) }}
{{- $sets = append $sets (mergeOverwrite (deepCopy $set) $added) }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $sets }}
{{- end }}

{{- define "holdfast.volumes" -}}
{{- $domain := include "holdfast.domain" . }}
{{- $before := 0 }}
{{- range $number, $set := include "holdfast.sets" . | fromJsonArray }}
{{- if not .isAdded }}
{{- if ne (int .pool) $before }} +{{ end }}
{{- if $number }} {{ end }}
{{- if .site }}{{ .site }}={{ end }}
{{- .name }}-{0...{{ sub .nodes 1 }}}.{{ $domain }}:9002/data/disk{1...{{ .drives }}}
{{- $before = int .pool }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The pods of all `addedNodes`, separated by commas. */}}
{{- define "holdfast.addedNodes" -}}
{{- $pods := list }}
{{- range $set := include "holdfast.sets" . | fromJsonArray }}
{{- if .isAdded }}{{ range until (int .nodes) }}{{ $pods = append $pods (printf "%s-%d" $set.name .) }}{{ end }}{{ end }}
{{- end }}
{{- join "," $pods }}
{{- end }}

{{- /*
"yes" if the cluster accepts writes with any one node offline. As in erasure/geometry.py, every pool needs at least
three nodes and enough parity to cover one node's drives in an erasure set.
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

{{- /* "yes" if Helm cannot see the cluster, as with `helm template` and Argo CD. Even an empty list has a `kind`. */}}
{{- define "holdfast.offline" -}}
{{- if not (lookup "apps/v1" "StatefulSet" .Release.Namespace "") }}yes{{ end }}
{{- end }}

{{- /* The StatefulSets of pools that this release has in the cluster now. JSON. */}}
{{- define "holdfast.installed" -}}
{{- $installed := list }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/name") "holdfast") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- $volumes := "" }}
{{- range .spec.template.spec.containers }}
{{- range .env }}{{ if eq .name "HOLDFAST_VOLUMES" }}{{ $volumes = $volumes | default .value }}{{ end }}{{ end }}
{{- end }}
{{- $claim := (first .spec.volumeClaimTemplates).spec }}
{{- $installed = append $installed (dict "name" .metadata.name "chart" (get $labels "helm.sh/chart") "volumes" (regexReplaceAll ` \+ \S*\$\(POD_NAME\)\S*$` $volumes "")
      "addedNodes" (get (.metadata.annotations | default dict) "holdfast/added-nodes")
      "size" $claim.resources.requests.storage "storageClass" ($claim.storageClassName | default "")
      "hasPolicy" (hasKey (.metadata.annotations | default dict) "holdfast/admission-policy")) }}
{{- end }}
{{- end }}
{{- toJson $installed }}
{{- end }}

{{- /*
The name of the admission policy, or nothing if the release has none. The policy needs cluster-wide rights, so by
default an upgrade adds it to an existing release only when the pools change, which is when a rollback becomes unsafe.
*/}}
{{- define "holdfast.admissionPolicy" -}}
{{- $wanted := .Values.admissionPolicy }}
{{- if not (kindIs "bool" $wanted) }}
{{- $installed := include "holdfast.installed" . | fromJsonArray }}
{{- $wanted = empty $installed }}
{{- range $installed }}
{{- if or .hasPolicy (include "holdfast.addedNodes" $) (ne .volumes (include "holdfast.volumes" $)) }}{{ $wanted = true }}{{ end }}
{{- end }}
{{- end }}
{{- if and $wanted (not (include "holdfast.isSingle" .)) (semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version) -}}
{{ include "holdfast.fullname" . }}.{{ .Release.Namespace }}
{{- end }}
{{- end }}

{{- /* Lists the pools and nodes that the admission policy allows an update to drop. */}}
{{- define "holdfast.removals" -}}
holdfast/removed-pools: {{ .Values.removedPools | default list | join "," | quote }}
{{- with .Values.removedNodes }}
holdfast/removed-nodes: {{ join "," . | quote }}
{{- end }}
{{- end }}

{{- /* A Kubernetes quantity in whole bytes. The API server rewrites quantities: 1024Gi becomes 1Ti. */}}
{{- define "holdfast.bytes" -}}
{{- $unit := regexFind "[A-Za-z]*$" . }}
{{- $bytes := trimSuffix $unit . | float64 }}
{{- if eq $unit "m" }}{{ $bytes = divf $bytes 1000 }}{{ end }}
{{- range until (get (dict "k" 1 "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trimSuffix "i" $unit) | int) }}
{{- $bytes = mulf $bytes (hasSuffix "i" $unit | ternary 1024 1000) }}
{{- end }}
{{- printf "%.0f" (ceil $bytes) }}
{{- end }}
