"""The Holdfast storage node. Each package imports only those below it (docs/design/architecture.md).

cli              the `holdfast` command
app              builds a node from its settings and runs its processes
migration        takes over buckets from other S3 servers
api              S3, IAM, the admin APIs, the console and the handlers for peers
services         identities, buckets, objects, repair and other background jobs
cluster          quorums and shard streams across nodes and drives
runtime          timeouts, metrics, logs and adapters to the operating system
storage_engine   the catalog and the files of one drive
base             settings, limits, errors, value types and protocol rules
"""
