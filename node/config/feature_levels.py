"""Feature levels: what a cluster may do depends on the oldest program in it.

Each node says in its heartbeats which level it supports; the cluster has the lowest of all listed nodes.
What needs a higher one is refused until every node has it, so that a rolling upgrade can stop half-way
and go back. HOLDFAST_FEATURE_LEVEL keeps a node at an older level for as long as going back must stay
possible: nothing is written that the program of that level could not read.
"""

from __future__ import annotations

OLDEST = 1
POOLS = 2  # several pools, replacement of nodes: format.json version 2
IDENTITIES = 2  # roles, accounts, inline policies, master keys: format 2 of the stored directory
KEYS = 3  # access keys that expire or may less than their users: format 3 of the stored directory
CHECKSUMS = 3  # MD5, SHA512 and the XXHASH ones, in records of objects and uploads
MIGRATIONS = 3  # buckets whose objects are partly at another endpoint still
COLD = 3  # objects whose data lies at another endpoint
RECHECKS = 4  # repairing a migration, and comparing a bucket whose migration has ended
COPIES = 3  # drives copy inline shards from one record to another themselves
VAULT = 3  # objects and default encryption with master keys in Vault
VAULT_CONFIRMS = 4  # no node writes under a key version that Vault has replaced
SOURCE_NAMES = 4  # migrated versions that keep the source's version id or an ETag that is no MD5
MINIO_POLICIES = (
    4  # policies in MinIO's dialect: format 4 of the stored directory, and bucket policies
)
NEWEST = 4
