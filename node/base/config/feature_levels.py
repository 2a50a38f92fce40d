"""Feature levels, which keep new features disabled until every node runs a version that supports them.

Each node reports its level in heartbeats, and the cluster uses the lowest level of all listed nodes. A rolling
upgrade can therefore stop halfway and be rolled back. HOLDFAST_FEATURE_LEVEL holds a node at an older level while a
downgrade must remain possible: the node writes nothing that a version of that level cannot read.

Levels limit what is stored. Every admitted peer runs 0.3.0 or newer, and understands the messages of level 7.

SEGMENTS, LAYOUT and PIECE_CHECKSUMS change every drive, so an existing cluster uses them only after `holdfast upgrade
finalize` (node.cluster.state.upgrade).
"""

from __future__ import annotations

OLDEST = 1
POOLS = 2  # several pools, replacement of nodes: format.json version 2
IDENTITIES = 2  # roles, accounts, inline policies, master keys: format 2 of the stored directory
KEYS = 3  # expiring or restricted access keys: format 3 of the stored directory
CHECKSUMS = 3  # MD5, SHA512 and XXHASH checksums in object and upload records
MIGRATIONS = 3  # buckets that are being migrated from a remote source
COLD = 3  # objects in cold storage
RECHECKS = 4  # repairing a migration, and verifying a bucket whose migration has ended
VAULT = 3  # objects and default encryption with master keys in Vault
SOURCE_NAMES = 4  # migrated versions that keep the source's version id or an ETag that is no MD5
MINIO_POLICIES = 4  # MinIO's policy syntax: format 4 of the stored directory, and bucket policies
SEGMENTS = 5  # small shards in segment files: format.json version 3
SCALE = 6  # the identity log, read events, lifecycle rules without days
LAYOUT = 7  # the stored layout: format.json version 4
SIGN_ON = 7  # OpenID users, tags of providers: format 5 of the stored directory
STUBS = 8  # records that move to another erasure set before their data
RANGE_COMPARISON = 8  # any node compares a key range with a replication target
PLACEHOLDERS = 8  # records of migrating versions whose data is still at the source
LARGE_COLD = 8  # objects above 5 GiB in cold storage
TWO_WAY_REPLICATION = 8  # rules with ReplicaModifications or DeleteReplication
STANDBY = 8  # the link to a standby: formats 3 and 4 of the identity document
CHANGE_EVENTS = 8  # notification rules that name tag changes or lifecycle expirations
PIECE_CHECKSUMS = 8  # shard format 2: format.json version 5
EVENT_PAGES = 8  # notifications that wait outside the outboxes
BROKERS = 8  # notification rules that name a message broker
LDAP_USERS = 8  # LDAP users and mappings: format 6 of the stored directory
NEWEST = 8
