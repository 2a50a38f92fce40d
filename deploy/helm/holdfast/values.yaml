# See docs/deploy/kubernetes.md for details, and docs/deploy/bundled-chart.md for use in another chart, which may also set
# `enabled` for the condition of its dependency.

fullnameOverride: "" # the name of the Service, and the start of all other names; default: RELEASE-holdfast

image:
  repository: holdfast # build it with `docker build .` and push it to your registry
  tag: "" # default: the chart's appVersion
  pullPolicy: IfNotPresent
  pullSecrets: [] # for example [{name: registry}]

# One pod with one volume, in place of `pools`. It has no redundancy, and is started the MinIO way.
single:
  enabled: false
  existingClaim: "" # may hold MinIO's data. If empty, the chart creates a claim and never deletes it
  subPath: "" # the folder of the claim that holds the data
  ignoreMinio: false # true: start a separate store, although this release or claim has MinIO's data elsewhere
  size: 10Gi
  storageClass: "" # default: the Kubernetes cluster's default class

# The cluster's storage. A pool's name, nodes and drives cannot change after installation. To expand the cluster,
# raise `addedNodes`, or append a pool and run `holdfast pool add`.
pools:
  - name: pool0
    nodes: 4
    addedNodes: 0 # further nodes, which join by themselves. With `sites`, set it in a site; with `hosts`, append theirs
    drives: 4 # per node
    size: 100Gi # per drive
    storageClass: "" # default: the Kubernetes cluster's default class
    # To use locally mounted drives instead of a storage class, list one host per node and one path per drive:
    # hosts: [machine1, machine2, machine3, machine4]
    # paths: [/mnt/disk1, /mnt/disk2, /mnt/disk3, /mnt/disk4]
    # To spread the pool over failure domains, replace `nodes` with `sites`. With `paths`, each site lists its `hosts`:
    # sites:
    #   - {name: bonn, nodes: 2, nodeSelector: {topology.kubernetes.io/zone: bonn}}
    #   - {name: kiel, nodes: 2, nodeSelector: {topology.kubernetes.io/zone: kiel}}
removedPools: [] # pools that may be deleted from `pools`, after `holdfast pool drain` and `holdfast pool remove`
removedNodes: [] # pods that a lower `addedNodes` may delete, after `holdfast node remove`
# Makes the API server reject a rollback or Argo CD sync that would remove nodes or drives. Requires Kubernetes 1.30 and
# permission to create a ValidatingAdmissionPolicy. null: enabled, but for an existing release only once its pools change.
admissionPolicy: null

parity: null # parity shards in the first pool; null: the default for its topology
# HOLDFAST_MEMORY_LIMIT. Add 32 MiB for each drive of a node after the fourth; `resources` must allow 1.5 times this.
memoryLimit: 512MiB
settings: {} # other settings by lowercase name, for example {region: eu-west-1}
extraEnv: [] # for example [{name: HOLDFAST_WEBHOOKS, valueFrom: {secretKeyRef: {name: hooks, key: all}}}]

# Policies, groups, users and buckets that a Job creates or updates, as in docs/buckets/declare.md. For example:
#   buckets: {photos: {quota: 500GiB}}
#   users: {camera: {policies: [readwrite], keys: [{id: camera, secret_from: {name: camera, key: secret-key}}]}}
declare: {}

secrets:
  # A Secret with root-user, root-password and cluster-secret (and cluster-secret-previous during rotation).
  # If empty, the chart creates one with random values at installation and never deletes it.
  # For a single pod, cluster-secret is optional, and is read only from an existing Secret.
  existing: ""
  userKey: "" # in place of root-user, such as rootUser for the Secret of MinIO's own chart
  passwordKey: "" # in place of root-password

tls:
  # A Secret with tls.crt, tls.key and ca.crt. Enables TLS for S3, the console and traffic between nodes.
  existing: ""
  # Alternatively, a cert-manager issuer that can sign cluster-internal names.
  issuer: {} # for example {kind: ClusterIssuer, name: internal-ca}
  names: [] # external host names to add to the certificate

service:
  type: ClusterIP
  annotations: {}

# Either publishes S3 at `host`, and the console at `consoleHost` if that is set. They also set s3_url, console_url and
# proxied_metrics, unless `settings` does.
ingress:
  enabled: false
  host: "" # for example s3.example.com
  consoleHost: ""
  tls: true # false: plain HTTP
  tlsSecret: "" # with a certificate for both hosts; default: the controller's
  className: ""
  annotations: {}
httpRoute:
  enabled: false
  host: ""
  consoleHost: ""
  tls: true # whether the Gateway's listener uses HTTPS
  parentRefs: [] # for example [{name: public, namespace: gateways}]
  annotations: {}

disruptionBudget: true # allows evicting one node at a time, or none if writes need every node
antiAffinity: required # "preferred" lets two nodes share a machine, and so fail together
clusterDomain: cluster.local

resources:
  requests: {cpu: 500m, memory: 768Mi}
  limits: {memory: 1Gi}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
serviceAccountName: "" # an existing ServiceAccount; its token is not mounted
# Overrides fields of the pods' security context, which has 1500 as user, group and fsGroup. null removes a field.
podSecurityContext: {} # on OpenShift: {runAsUser: null, runAsGroup: null, fsGroup: null}
extraVolumes: [] # for example [{name: vault, secret: {secretName: vault-token}}]
extraVolumeMounts: [] # for example [{name: vault, mountPath: /etc/vault, readOnly: true}]

# For the Prometheus Operator and Grafana's sidecar. Set `labels` to match their selectors.
serviceMonitor: {enabled: false, labels: {}, interval: 30s}
prometheusRule: {enabled: false, labels: {}}
dashboard: {enabled: false, labels: {grafana_dashboard: "1"}}
