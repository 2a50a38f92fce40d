{{- /* Refuses, before anything is applied, values that would damage the cluster or leave it without pods. */}}
{{- $fullname := include "holdfast.fullname" . }}
{{- $sets := include "holdfast.sets" . | fromJsonArray }}
{{- $isSingle := include "holdfast.isSingle" . }}
{{- $removed := .Values.removedPools | default list }}

{{- if eq (toString .Values.enabled) "false" }}
{{- fail (printf "`enabled: false` has no effect by itself: add `condition: %s.enabled` to this dependency in the parent's Chart.yaml" .Chart.Name) }}
{{- end }}
{{- if and (not .Values.secrets.existing) (or (ne (include "holdfast.userKey" .) "root-user") (ne (include "holdfast.passwordKey" .) "root-password")) }}
{{- fail "`secrets.userKey` and `secrets.passwordKey` name keys of `secrets.existing`: set that too" }}
{{- end }}

{{- /* Public hosts. */}}
{{- range $name := list "ingress" "httpRoute" }}
{{- with get $.Values $name }}
{{- if and .enabled (not .host) }}
{{- fail (printf "`%s` needs `host`, the name at which clients and the console reach S3" $name) }}
{{- end }}
{{- if and .enabled (eq .host (.consoleHost | default "")) }}
{{- fail (printf "`%s.consoleHost` must differ from `host`: an uploaded page could otherwise use a console session" $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and (.Values.httpRoute).enabled (not .Values.httpRoute.parentRefs) }}
{{- fail "`httpRoute` needs `parentRefs`, such as [{name: public, namespace: gateways}]" }}
{{- end }}
{{- if and (.Values.ingress).tlsSecret (eq (toString .Values.ingress.tls) "false") }}
{{- fail "`ingress.tlsSecret` has no effect with `tls: false`: remove one of them" }}
{{- end }}

{{- /* Names. A pod's controller-revision-hash label has 63 characters at most: its StatefulSet's name and 11 more. */}}
{{- $names := list }}
{{- range $sets }}
{{- if gt (len .name) 52 }}
{{- fail (printf "the StatefulSet name %s has %d characters, but Kubernetes creates pods only for names of up to 52: shorten the name of the release, the pool or the site" .name (len .name)) }}
{{- end }}
{{- if has .name $names }}
{{- fail (printf "two pools or sites would share the StatefulSet %s: rename the new one" .name) }}
{{- end }}
{{- $names = append $names .name }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" $fullname) }}
{{- fail (printf "%s is not a valid Service name: choose a release name that starts with a letter and has no dots" $fullname) }}
{{- end }}
{{- range .Values.pools }}
{{- if has .name $removed }}
{{- fail (printf "pool %s is in both `pools` and `removedPools`: take it out of one of them" .name) }}
{{- end }}
{{- end }}

{{- /* Memory. As in node/base/config/workers.py, a node with more than 16 drives refuses a limit that does not cover them. */}}
{{- $limit := .Values.memoryLimit | toString | upper | nospace }}
{{- $limitBytes := printf "%s%si" (regexFind "^[0-9]+" $limit) (regexFind "[KMGT]" $limit) | include "holdfast.bytes" | int64 }}
{{- range .Values.pools }}
{{- $drivesMiB := mul 32 (sub .drives 4) }}
{{- if and $limit (gt (int .drives) 16) (lt $limitBytes (mul 1048576 (add 256 $drivesMiB))) }}
{{- fail (printf "pool %s has %d drives per node, which need more memory: set `memoryLimit` to %dMiB or more, and allow 1.5 times that in `resources`" .name (int .drives) (add 512 $drivesMiB)) }}
{{- end }}
{{- end }}

{{- /* Extra volumes. The API server accepts a StatefulSet with these mistakes, and then rejects its pods. */}}
{{- $extra := list }}
{{- range .Values.extraVolumes }}
{{- if or (regexMatch "^(disk[0-9]+|secrets|tls|tmp)$" .name) (has .name $extra) (and $isSingle (eq .name "data")) }}
{{- fail (printf "extraVolumes: the name %s is already in use: choose another" .name) }}
{{- end }}
{{- $extra = append $extra .name }}
{{- end }}
{{- $paths := list }}
{{- range .Values.extraVolumeMounts }}
{{- if not (has .name $extra) }}
{{- fail (printf "extraVolumeMounts: there is no volume %s: add it to `extraVolumes`" .name) }}
{{- end }}
{{- if or (regexMatch "^/(tmp$|(data/disk[0-9]+|etc/holdfast/(secrets|tls))(/|$))" (clean .mountPath)) (has (clean .mountPath) $paths) (and $isSingle (regexMatch "^/data(/|$)" (clean .mountPath))) }}
{{- fail (printf "extraVolumeMounts: the path %s is already in use: choose another" .mountPath) }}
{{- end }}
{{- $paths = append $paths (clean .mountPath) }}
{{- end }}

{{- /* Pools. admission-policy.yaml applies the same rule where templates are not rendered or cannot see the cluster. */}}
{{- $pools := include "holdfast.volumes" . | splitList " + " }}
{{- $installed := empty $isSingle | ternary (include "holdfast.installed" . | fromJsonArray) list }}
{{- range $installed }}
{{- range $pool := splitList " + " .volumes | compact }}
{{- $site := regexFind "^[a-z0-9-]+=" $pool }}
{{- $name := $pool | trimPrefix $site | trimPrefix (printf "%s-" $fullname) | splitList "-{" | first }}
{{- if $site }}{{ $name = trimSuffix (printf "-%s" (trimSuffix "=" $site)) $name }}{{ end }}
{{- if not (or (has $pool $pools) (has $name $removed)) }}
{{- range $.Values.pools }}
{{- if eq .name $name }}
{{- fail (printf "the nodes, drives, sites and cluster domain of pool %s cannot change; it is installed as %s. Restore its values. To resize the cluster, raise `addedNodes`, or add a new pool and drain this one (docs/deploy/kubernetes.md)" $name $pool) }}
{{- end }}
{{- end }}
{{- fail (printf "pool %s is installed but missing from `pools`, and its objects would become unreadable. Restore it, or run `holdfast pool drain` and `holdfast pool remove`, and then add %s to `removedPools` (docs/deploy/kubernetes.md)" $name $name) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Added nodes, likewise. */}}
{{- $added := include "holdfast.addedNodes" . | splitList "," }}
{{- $removedNodes := .Values.removedNodes | default list }}
{{- range $removedNodes }}
{{- if has . $added }}
{{- fail (printf "%s is in `removedNodes`, but `addedNodes` still counts it: change one of them" .) }}
{{- end }}
{{- end }}
{{- range $installed }}
{{- range splitList "," .addedNodes | compact }}
{{- if not (or (has . $added) (has . $removedNodes)) }}
{{- fail (printf "this change would delete the pod %s, which may hold data. Restore `addedNodes`, or run `holdfast node remove %s.%s --wait`, and then add %s to `removedNodes` (docs/deploy/kubernetes.md)" . . (include "holdfast.domain" $) .) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Immutable fields. Kubernetes would refuse them only after Helm has changed other resources. */}}
{{- range $set := $sets }}
{{- $class := ternary .storageClass (printf "%s-local" $fullname) (empty .paths) }}
{{- $recreate := printf "run `kubectl -n %s delete statefulset %s --cascade=orphan`, which leaves the pods running, and upgrade again (docs/deploy/kubernetes.md)" $.Release.Namespace .name }}
{{- range $installed }}
{{- if eq .name $set.name }}
{{- if ne (include "holdfast.bytes" .size) (include "holdfast.bytes" $set.size) }}
{{- fail (printf "Kubernetes cannot change the `size` of %s from %s to %s in place. Expand its PersistentVolumeClaims, %s" .name .size $set.size $recreate) }}
{{- end }}
{{- if ne .storageClass $class }}
{{- fail (printf "Kubernetes cannot change the storage class of %s from %q to %q. To move the data, add a new pool and drain this one. To use the class only for replaced drives, %s" .name .storageClass $class $recreate) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
