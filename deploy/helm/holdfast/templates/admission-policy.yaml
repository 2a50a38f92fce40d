{{- /*
`helm rollback` renders no templates, and Argo CD renders them without access to the cluster, so checks.yaml stops
neither. The API server does: Helm deletes nothing after an update was denied.
*/}}
{{- with include "holdfast.admissionPolicy" . }}
{{- $fullname := include "holdfast.fullname" $ }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ . }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ $.Release.Namespace | quote }}}
    objectSelector:
      matchLabels: {{- include "holdfast.selector" $ | nindent 8 }}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], operations: [CREATE, UPDATE]}
      # Helm would otherwise still roll back the certificate, and the added nodes would lose their names in it.
      - {apiGroups: [cert-manager.io], apiVersions: [v1], resources: [certificates], operations: [UPDATE]}
  variables:
    - name: removed
      expression: object.metadata.?annotations[?'holdfast/removed-pools'].orValue('').split(',')
    - name: removedNodes
      expression: object.metadata.?annotations[?'holdfast/removed-nodes'].orValue('').split(',')
    {{- range $name, $object := dict "after" "object" "installed" "oldObject" }}
    - name: {{ $name }}
      expression: >-
        {{ $object }}.spec.template.spec.containers.filter(c, c.name == 'holdfast')[0]
        .env.filter(e, e.name == 'HOLDFAST_VOLUMES')[0].value.split(' + ')
    {{- end }}
    # A rollback may replace every StatefulSet and update none, so a new one is compared with this revision.
    - name: before
      expression: >-
        oldObject == null ? {{ include "holdfast.volumes" $ | splitList " + " | toJson }} : variables.installed
  validations:
    - expression: >-
        request.kind.kind != 'StatefulSet' || variables.before.all(pool, pool in variables.after ||
        variables.removed.exists(name, pool.startsWith('{{ $fullname }}-' + name + '-{') ||
        pool.contains('={{ $fullname }}-' + name + '-' + pool.split('=')[0] + '-{')))
      message: >-
        this change would remove or reshape a pool, and its objects would become unreadable. Keep the installed
        `pools`, and use `helm upgrade` to return to an earlier image or settings. To remove a pool, run
        `holdfast pool drain` and `holdfast pool remove`, and then add its name to `removedPools` (docs/deploy/kubernetes.md)
    - expression: >-
        oldObject == null || oldObject.metadata.?annotations[?'holdfast/added-nodes'].orValue('').split(',').all(pod,
        pod == '' || pod in variables.removedNodes ||
        pod in object.metadata.?annotations[?'holdfast/added-nodes'].orValue('').split(','))
      message: >-
        this change would delete an added node, which may hold data. Keep `addedNodes`, or run `holdfast node remove`,
        and then add the pod's name to `removedNodes` (docs/deploy/kubernetes.md)
    - expression: >-
        request.kind.kind != 'Certificate' || oldObject.spec.dnsNames.all(host, host in object.spec.dnsNames ||
        !host.endsWith('.{{ include "holdfast.domain" $ }}') ||
        host.split('.')[0] in variables.removedNodes ||
        variables.removed.exists(name, host.startsWith('{{ $fullname }}-' + name + '-')))
      message: this change would remove the name of an installed node from the certificate
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ . }}
  labels: {{- include "holdfast.labels" $ | nindent 4 }}
spec:
  policyName: {{ . }}
  validationActions: [Deny]
{{- end }}
