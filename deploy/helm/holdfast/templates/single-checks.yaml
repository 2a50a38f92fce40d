{{- /* Refuses, before anything is applied, values with which a single pod would lose its data or start without it. */}}
{{- $isSingle := include "holdfast.isSingle" . }}
{{- $namespace := .Release.Namespace }}
{{- $manual := "(docs/deploy/bundled-chart.md)" }}
{{- if and (not $isSingle) (.Values.single).existingClaim }}
{{- fail "`single.existingClaim` has no effect without `single.enabled: true`: set that, or remove the claim" }}
{{- end }}
{{- if and $isSingle .Values.parity }}
{{- fail "a single pod has one drive, and so no parity: remove `parity`" }}
{{- end }}
{{- if $isSingle }}
{{- range include "holdfast.settingsEnv" . | fromYamlArray }}
{{- if has .name (list "HOLDFAST_VOLUMES" "MINIO_VOLUMES") }}
{{- fail (printf "%s would move the store out of its folder: remove it, and name MinIO's folder in `single.subPath`" .name) }}
{{- end }}
{{- if and (eq .name "MINIO_BROWSER") (has (lower (toString .value)) (list "off" "false" "0" "disabled")) $.Values.declare }}
{{- fail "MINIO_BROWSER=off closes the port through which the Job applies `declare`: remove one of them" }}
{{- end }}
{{- end }}
{{- end }}

{{- /* An upgrade that loses a value would serve an empty store at the same address. */}}
{{- $isInstalled := false }}
{{- range (lookup "apps/v1" "StatefulSet" $namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- if and (eq (get $labels "app.kubernetes.io/name") (printf "%s-single" $.Chart.Name)) (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- $isInstalled = true }}
{{- $pod := .spec.template.spec }}
{{- $claim := "" }}
{{- $subPath := "" }}
{{- range $pod.volumes }}{{ if eq .name "data" }}{{ $claim = .persistentVolumeClaim.claimName }}{{ end }}{{ end }}
{{- range (first $pod.containers).volumeMounts }}{{ if eq .name "data" }}{{ $subPath = .subPath | default "" }}{{ end }}{{ end }}
{{- if not (and $isSingle (eq $claim (include "holdfast.claim" $)) (eq $subPath ($.Values.single.subPath | default "")) (eq .metadata.name (include "holdfast.fullname" $))) }}
{{- fail (printf "the single pod %s-0 uses the claim %s%s, and these values would give it other data or another name. Restore `single` and `fullnameOverride`. If you mean the change, run `kubectl -n %s delete statefulset %s`, which keeps the claim, and upgrade again %s" .metadata.name $claim (empty $subPath | ternary "" (printf " at %s" $subPath)) $namespace .metadata.name $manual) }}
{{- end }}
{{- end }}
{{- end }}

{{- if $isSingle }}
{{- range include "holdfast.installed" . | fromJsonArray }}
{{- if regexMatch (printf "^%s-[0-9]+\\." $.Chart.Name) .chart }}
{{- fail (printf "this release has the pool %s, whose objects a single pod would not serve. Remove `single.enabled`, or install the single pod as another release %s" .name $manual) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Taking over from another chart. Helm starts the new pod first, and then deletes what the old chart had. */}}
{{- if and $isSingle (not $isInstalled) }}
{{- $claim := include "holdfast.claim" . }}
{{- $isPresent := lookup "v1" "PersistentVolumeClaim" $namespace $claim | empty | not }}
{{- if and .Values.single.existingClaim (not $isPresent) .Release.IsUpgrade (not (include "holdfast.offline" .)) }}
{{- fail (printf "there is no claim %s in the namespace %s: correct `single.existingClaim`, or create the claim first %s" $claim $namespace $manual) }}
{{- end }}
{{- $ofMinio := list }}
{{- range (lookup "v1" "PersistentVolumeClaim" $namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $releases := list (get (.metadata.annotations | default dict) "meta.helm.sh/release-name") (get $labels "app.kubernetes.io/instance") (get $labels "release") }}
{{- if and (has $.Release.Name $releases) (print .metadata.name $labels | replace $.Release.Name "" | contains "minio") (not (regexMatch "^holdfast$|-single$" (get $labels "app.kubernetes.io/name"))) }}
{{- $ofMinio = append $ofMinio .metadata.name }}
{{- end }}
{{- end }}
{{- $isReinstalled := and $isPresent (not .Values.single.existingClaim) }}
{{- if and $ofMinio (not (or (has $claim $ofMinio) $isReinstalled .Values.single.ignoreMinio)) }}
{{- fail (printf "this release has MinIO's claim %s, whose data the new pod would not serve, and which Helm deletes with MinIO's chart. Name it in `single.existingClaim`, or set `single.ignoreMinio` for a separate store %s" (join ", " $ofMinio) $manual) }}
{{- end }}
{{- $reused := dict }}
{{- if .Values.single.existingClaim }}{{ $_ := set $reused "PersistentVolumeClaim" $claim }}{{ end }}
{{- if .Values.secrets.existing }}{{ $_ := set $reused "Secret" (include "holdfast.secrets" .) }}{{ end }}
{{- $doomed := list }}
{{- range $kind, $name := $reused }}
{{- $metadata := (lookup "v1" $kind $namespace $name).metadata | default dict }}
{{- $annotations := $metadata.annotations | default dict }}
{{- if $metadata.deletionTimestamp }}
{{- fail (printf "the %s %s is being deleted. Do not stop the pod that uses it before its PersistentVolume has the reclaim policy Retain" $kind $name) }}
{{- end }}
{{- if and (hasKey $annotations "meta.helm.sh/release-name") (ne (get $annotations "helm.sh/resource-policy") "keep") }}
{{- $doomed = append $doomed (printf "%s/%s" (lower $kind) $name) }}
{{- end }}
{{- end }}
{{- with join " " $doomed }}
{{- fail (printf "Helm would delete %s together with the chart that created it. Run `kubectl -n %s annotate --overwrite %s helm.sh/resource-policy=keep`, and try again %s" . $namespace . $manual) }}
{{- end }}
{{- range $pod := (lookup "v1" "Pod" $namespace "").items }}
{{- range .spec.volumes }}
{{- if and (eq ((.persistentVolumeClaim).claimName | default "") $claim) (not (has $pod.status.phase (list "Succeeded" "Failed"))) }}
{{- fail (printf "the pod %s uses the claim %s, and two servers must not write to it. Stop that pod, by scaling its Deployment or StatefulSet to 0, and try again when it is gone %s" $pod.metadata.name $claim $manual) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
