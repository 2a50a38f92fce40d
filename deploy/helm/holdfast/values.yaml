# docs/KUBERNETES.md explains them.

image:
  repository: holdfast # of your registry: `docker build .` makes it
  tag: "" # that of the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: [] # as in [{name: registry}]

# What forms the cluster. Names and numbers of a pool are fixed once it is formed; to grow, add a pool at the end and
# run `holdfast pool add`.
pools:
  - name: pool0
    nodes: 4
    drives: 4 # of each node
    size: 100Gi # of each drive
    storageClass: "" # that of the Kubernetes cluster
    # Drives that are mounted on the machines, in place of a storage class: one machine for each node, and one path for
    # each drive.
    # hosts: [machine1, machine2, machine3, machine4]
    # paths: [/mnt/disk1, /mnt/disk2, /mnt/disk3, /mnt/disk4]
    # Places that may fail as a whole, in place of `nodes`; with `hosts`, where the pool has `paths`:
    # sites:
    #   - {name: bonn, nodes: 2, nodeSelector: {topology.kubernetes.io/zone: bonn}}
    #   - {name: kiel, nodes: 2, nodeSelector: {topology.kubernetes.io/zone: kiel}}
removedPools: [] # pools that may leave `pools`, after `holdfast pool drain` and `holdfast pool remove`
# Makes the API server refuse a rollback or an Argo CD sync that would remove nodes or drives. It needs Kubernetes 1.30 and
# the right to create a ValidatingAdmissionPolicy. null: on, but an existing release gets it only when its pools change.
admissionPolicy: null

parity: null # of the first pool; the default of its shape when absent
memoryLimit: 512MiB # HOLDFAST_MEMORY_LIMIT; `resources` needs half as much again
settings: {} # any other setting by its name in lower case, as in {region: eu-west-1}
extraEnv: [] # the same from secrets, as in [{name: HOLDFAST_WEBHOOKS, valueFrom: {secretKeyRef: {name: hooks, key: all}}}]

secrets:
  # A secret with root-user, root-password and cluster-secret; cluster-secret-previous while that is changed. Without a
  # name one is made with random values when the release is installed, and stays for good.
  existing: ""

tls:
  # A secret with tls.crt, tls.key and ca.crt, such as cert-manager's. S3, console and nodes speak TLS by it.
  existing: ""
  # Or have cert-manager make it, by an issuer that signs names inside the cluster.
  issuer: {} # as in {kind: ClusterIssuer, name: internal-ca}
  names: [] # by which clients call the service from outside

service:
  type: ClusterIP
  annotations: {}

disruptionBudget: true # drains take one node at a time, and none where the cluster cannot be written without one
antiAffinity: required # preferred: two nodes may share a machine, and fail together
clusterDomain: cluster.local

resources:
  requests: {cpu: 500m, memory: 768Mi}
  limits: {memory: 1Gi}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
serviceAccountName: "" # an existing one; its token is not mounted
# Overrides fields of the pods' security context, which has 1500 as user, group and fsGroup. null removes a field.
podSecurityContext: {} # on OpenShift: {runAsUser: null, runAsGroup: null, fsGroup: null}
extraVolumes: [] # as in [{name: vault, secret: {secretName: vault-token}}]
extraVolumeMounts: [] # as in [{name: vault, mountPath: /etc/vault, readOnly: true}]

# For the Prometheus operator and Grafana's side car. `labels`: what they look for.
serviceMonitor: {enabled: false, labels: {}, interval: 30s}
prometheusRule: {enabled: false, labels: {}}
dashboard: {enabled: false, labels: {grafana_dashboard: "1"}}
