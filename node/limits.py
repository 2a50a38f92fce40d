"""Every bound of the node, in one place. Units are in the names.

A number here is a promise about memory or time; a module that needs a new bound adds it here.
"""

from __future__ import annotations

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

# ---- objects -------------------------------------------------------------------------------------
MAX_PUT_BYTES = 5 * 1024 * GIB  # of an object that comes, or is copied, in one piece
MAX_PART_BYTES = 5 * GIB
MIN_PART_BYTES = 5 * MIB  # every part but the last
MAX_PARTS = 10_000
MAX_OBJECT_BYTES = MAX_PARTS * MAX_PART_BYTES  # 48.8 TiB
MAX_KEY_BYTES = 1024
MAX_METADATA_BYTES = 2 * KIB  # user metadata, names and values, as S3 counts it
MAX_LIST_KEYS = 1000
MAX_DELETE_KEYS = 1000
PART_REPAIR_CONCURRENCY = 4  # of an upload that is completed, brought to drives that lack them
UPLOAD_SWEEP_S = 300.0  # what ended uploads left is looked for this often
MAX_LIFECYCLE_RULES = 1000
LIFECYCLE_INTERVAL_S = 300.0  # how often a node looks whether there is
JOB_RETRY_INTERVAL_S = 15.0  # for it and other daily jobs, when the cluster could not say
LIFECYCLE_CONCURRENCY = 8  # deletions beside each other while no client is served
EXPIRATION_BATCH = 100  # objects that a rule lets go in one group of deletes
MAX_INVENTORIES = 1000  # configurations of a bucket
INVENTORIES_LISTED = 100  # of them in one answer
INVENTORY_RUN_S = 50.0
INVENTORY_INTERVAL_S = 300.0  # how often a node looks whether there is
INVENTORY_FILE_BYTES = 16 * MIB  # compressed; a file is in memory until it is written
EVENTS_DOCUMENT_BYTES = 64 * KIB  # of events that wait together
EVENTS_DOCUMENTS = 512  # of such documents in the cluster, shared by its nodes
EVENTS_TRIES = 8  # documents that are looked at for a free one
EVENTS_WRITE_S = 5.0
EVENTS_INTERVAL_S = 0.5  # between two looks at the outboxes
EVENTS_CONCURRENCY = 8  # keys whose events are sent beside each other
MAX_EVENTS_BACKOFF_S = 300.0
EVENTS_KEEP_S = 3 * 86400.0
REPLICATION_OPEN_S = 15.0  # to find a version, and to note that it arrived
REMOTE_CREDENTIALS_S = 5.0  # how long credentials are used before their file is read again
RESYNC_POLL_INTERVAL_S = 10.0
COLD_BLOCK_BYTES = 4 * MIB  # of an object at another endpoint: one request, and one checksum
COLD_GRACE_S = 6 * 3600.0  # to bring an object there; what no record names by then is deleted there
MIGRATION_BATCH = 250  # versions that a node takes at once
MIGRATION_CONCURRENCY = 8  # keys beside each other while no client is served
MIGRATION_DEADLINE_S = 30.0  # of one page, or one document
MIGRATION_POLL_INTERVAL_S = 10.0  # how often a node looks whether there is, or whether it is paused
MIGRATION_BEGIN_S = 300.0  # a start that made no bucket by then was cut short, and is forgotten
MAX_MIGRATION_REPORT_LINES = 1000  # versions that a report names
MAX_XML_BYTES = 4 * MIB  # the longest names MAX_PARTS parts with an SHA512 each

BUCKET_CACHE_S = 10.0
BUCKET_CACHE_ENTRIES = 10_000
BUCKET_NOTIFY_TIMEOUT_S = (
    4.0  # for every living node to hear of a change: a silent one is dead before
)

# ---- stripes -------------------------------------------------------------------------------------
STRIPE_DATA_BYTES = 1 * MIB  # data bytes a stripe, objects below LARGE_OBJECT_BYTES
LARGE_STRIPE_DATA_BYTES = 4 * MIB
INLINE_SHARD_BYTES = 128 * KIB  # shards up to this size live in the catalog, not in a file
UPLOAD_CONCURRENCY = 32  # uploads of clients that hold stripe buffers, for each node
TRANSFER_LIMIT_S = 7 * 86400.0  # an upload or download is bounded by progress, and by this in all
SYNC_BUDGET_S = 30.0  # checking or syncing a rebuilt shard file
BUFFER_WAIT_S = 10.0  # for stripe buffers when the node's memory is in use
CPU_WORK_S = 10.0  # one piece of work that a thread was given: a stripe to encode, a key to derive
SMALL_BODY_BYTES = 64 * KIB  # digested and encoded on the loop, a thread would cost more
STRIPES_IN_FLIGHT = 3  # stripe buffers an upload or download holds at the most
STRIPE_BATCH = 4  # that a drive reads or writes with one verb, where memory is to spare,

# ---- memory --------------------------------------------------------------------------------------
WORKER_BYTES = 48 * MIB  # of a further process that serves clients, before they ask for anything
ARENA_BYTES = 256 * MIB  # shared stripe-buffer memory of a node; pages are touched only when used
REQUEST_BYTES = 64 * KIB  # what any request holds
UPLOAD_BYTES = 2 * MIB  # beside its stripe buffers: what is on its way to peers
SLOW_ROW_S = 0.5  # a client that takes so long over a row of a stripe is read ahead for no more,
ARENA_WAITERS = 1024

# ---- requests ------------------------------------------------------------------------------------
MAX_HEADER_BYTES = 32 * KIB
HEADER_TIMEOUT_S = 10.0
BODY_PROGRESS_TIMEOUT_S = 30.0  # a client that sends or takes nothing for so long is dropped
DISCARDED_BODY_BYTES = 64 * KIB  # the rest of a refused upload that a kept connection may skip
MAX_CONNECTIONS = 4096
MIN_CLIENT_BYTES_PER_S = 32 * KIB  # a transfer's deadline grows with its size at this rate
ADMISSION_WAIT_S = 2.0  # who would wait longer for its turn is rejected with 503 SlowDown at once
TRANSFER_WAIT_S = 15.0  # the same for long uploads and downloads
STUCK_AFTER_S = 0.05  # so long without a permit that came free, and nobody waits for one
SLOW_CLIENT_S = 10.0  # what a client may be slow in all before it is evicted for those in the queue
TRANSFER_BASE_S = 60.0  # what a transfer may take beyond its bytes
OPEN_TIMEOUT_S = 15.0  # from a GET's admission to its first bytes
ANSWER_BEAT_S = 10.0  # a client that waits for a slow copy hears so often that it goes on
MAX_CONFIGURATION_BYTES = (
    64 * KIB
)  # one document of a bucket's configuration; each node remembers it
MAX_FORM_FIELDS_BYTES = 20 * KIB  # of an upload by a form: what stands in front of the file
FORMS_AT_ONCE, FORMS_WAITING = 16, 64  # each holds a piece of its file in memory
MAX_TAGS = 10
MAX_BUCKET_TAGS = 50
MAX_BUCKETS_LISTED = 10_000
GROUP_DELETE_KEYS = 250  # keys whose deletes travel in the same messages
SINGLE_WRITE_CONCURRENCY = 16  # keys of such a group that have to be written one by one
GROUP_LOCK_S = 2.0  # how long a group waits for its locks before it is halved

# ---- peers ---------------------------------------------------------------------------------------
PEER_FRAME_BYTES = 1 * MIB + 4 * KIB  # of a message: shards of a mebibyte, and their checksums
BACKGROUND_TICK_S = 0.1  # background work of a node begins on these ticks of the clock
PEER_MAX_MESSAGE_BYTES = 16 * MIB
PEER_QUEUE_FRAMES = 8192
PEER_STREAM_AHEAD_BYTES = 1 * MIB  # of each stream, received and not yet taken
# A peer relays at its client's pace, so a download may stand still as long as a client may, and a bit.
PEER_DOWNLOAD_IDLE_S = BODY_PROGRESS_TIMEOUT_S + 10.0
# An upload comes in whole stripes, the first one when the second is there: that takes the slowest client minutes.
PEER_UPLOAD_IDLE_S = PEER_DOWNLOAD_IDLE_S + 2 * LARGE_STRIPE_DATA_BYTES / MIN_CLIENT_BYTES_PER_S
HEARTBEAT_INTERVAL_S = 0.5
QUIET_AFTER_S = 0.8  # a peer so long without a sign of life is asked last and waited for by nobody
SUSPECT_AFTER_S = 1.5
DEAD_AFTER_S = 2.5
HEARTBEAT_MAX_LAG_S = 3.0  # a loop that lags more is as good as dead

GAUGES_PAUSE_S = 0.5  # how often a node says in heartbeats and metrics how its drives and sets are
PEER_FACTS_S = 1.0  # how often peers are asked what the console shows of them, while somebody looks
PEER_FACTS_QUIET_S = 5.0  # and when nobody has looked for so long and nothing is to be repaired

# ---- drives --------------------------------------------------------------------------------------
DRIVE_QUEUE_CALLS = 8192
DRIVE_STATE_CHECK_S = 3.0
DRIVE_UNRESPONSIVE_CHECK_S = 1.5  # how often a drive that does not answer is looked at
# what a drive may stay behind half of its neighbours before it counts as silent
LATE_DRIVE_S = 0.25
DRIVE_MESSAGE_BYTES = 16 * MIB  # the longest message to or from a drive process
SCAN_PAGE_BYTES = (
    2 * MIB
)  # of records in a page of a scan, and one record: a node sends those of its drives together
DRIVE_EMBEDDED_SHARD_BYTES = 2 * KIB  # larger inline shards get a row of their own
COMPACTION_NICE = 10  # by so much the threads that do it stand back
DRIVE_FILE_THREADS = 4
DRIVE_WRITE_BEHIND_BYTES = 4 * MIB  # of a shard file, that may gather before they go to the device
DRIVE_DIRECT_FILE_BYTES = 1 * MIB  # shard files of this size and more go past the page cache,
DRIVE_BULK_GROUPS = 8  # stripes that a node's drives are given at once; others wait
DRIVE_OPEN_STAGES = 1024  # shard files being written at once
DRIVE_INLINE_SYNC_MAX_S = 0.0005  # a log sync that takes less is not worth another thread
DRIVE_LAZY_SYNC_S = 0.5  # flags and queue rows are durable after this at the latest
DRIVE_STAGE_IDLE_S = 6 * 3600.0  # an unfinished shard file that nobody writes to is dropped
# from a write's first commit, queued for its lock as well, to the last vote that counts
ATTEMPT_LIFE_S = 12.0
# so long a drive remembers what it took and let go; one opened since may have forgotten
DRIVE_RECALL_S = 20.0
DRIVE_SUPERSEDED_KEPT = 32_768  # such versions
DRIVE_STAGED_KEEP_S = 24 * 3600.0  # a finished one that no record came for
# a shard file outlives its last record by so much, for readers under way
DRIVE_UNLINK_AFTER_S = 60.0
SHARD_KEEP_INTERVAL_S = 20.0  # so often drives hear what long readings need, thrice in that time
DRIVE_HOUSEKEEPING_S = 60.0
WATERMARK_INTERVAL_S = 0.5  # how often nodes tell each other how far their drives have come
WATERMARK_STARTUP_INTERVAL_S = 0.1  # likewise, while drives wait for that after a start
WATERMARK_PEER_TIMEOUT_S = (
    10.0  # a living node that has nothing to say is not waited for any longer
)
DRIVE_START_S = 10.0  # a process may take so long to answer for the first time
DRIVE_RESPAWN_MIN_S = 0.2
DRIVE_RESPAWN_MAX_S = 10.0

# ---- the adaptive bound ----------------------------------------------------------------------------
# Ceilings, where node.quorum.latencies finds shorter ones from what the others take.
STRAGGLER_TIMEOUT_S = 0.25  # how long an acknowledgement waits for margin beyond the quorum
SHARD_WRITER_LAG_S = 1.0  # a shard writer that stays so far behind the others is dropped
SHARD_READER_LAG_S = 0.5  # a shard stream that stays so long without a frame is replaced
MAX_SHARD_READER_LAG_S = 4.0  # what it may take where no other is left
HEDGE_FLOOR_S = 0.02
HEDGE_CEILING_S = 0.25
SLOW_FACTOR = 3.0  # a node is slow that takes so many times what the others take
SLOW_KEEP_S = 10.0  # others are preferred to it for so long, then it is tried again

# ---- repair --------------------------------------------------------------------------------------
REPAIR_INTERVAL_S = 2.0
REPAIR_CONCURRENCY = 8
REPAIR_GROUP_KEYS = 16  # keys that are repaired with one message to each node and step
REPAIR_BATCH = 8192  # entries of one round: those with the smallest margin
REPAIR_RUN_S = 45.0
REPAIR_DEADLINE_S = 60.0
RESOLVE_AFTER_S = 5.0  # an in-doubt write is its coordinator's business for so long
RESOLVE_INTERVAL_S = 4.0
COLLECT_AFTER_S = 300.0  # a tombstone is younger than this: nobody looks at it
# one so old is anybody's, whosever turn it was: some drives have let it go, say
COLLECT_STRAY_S = 3600.0
COLLECT_GRACE_S = 60.0  # from when all drives were seen to have it until it goes
COLLECT_INTERVAL_S = 30.0
REDUNDANCY_SCAN_PAGE = 500
MAX_REBUILD_RETRY_KEYS = (
    10_000  # keys that a replaced drive still lacks after a walk, tried again one by one
)
# a drive that has forgotten waits so long for the others before its operator is told
ROLLBACK_WARN_AFTER_S = 30.0

# ---- moving to new homes ---------------------------------------------------------------------------
MOVE_GRACE_S = 60.0  # a former copy outlives its move by so much: longer than any listing takes
MAX_PENDING_MOVE_DELETES = 50_000  # former copies that wait for that

# while clients are served, background work rests so much longer than it worked, at least
THROTTLE_DELAY_FACTOR = 3.0
MAX_THROTTLE_DELAY_S = 1.0

# ---- scrub -----------------------------------------------------------------------------------------
SCRUB_EVERY_S = 14 * 86400.0  # from the end of a pass over a drive to the next one

# ---- what buckets hold ------------------------------------------------------------------------------
RECOUNT_EVERY_S = 14 * 86400.0  # every drive proves its tallies so often

# ---- access logs of buckets ------------------------------------------------------------------------
ACCESS_LOG_AGE_S = 300.0  # lines become an object after so long,
ACCESS_LOG_OBJECT_BYTES = 4 * MIB  # or when they are so many
ACCESS_LOG_WAITING_BYTES = 16 * MIB  # at a node; what comes beyond is dropped

# ---- master keys in a Vault ------------------------------------------------------------------------
TRANSIT_KEY_LIFETIME_S = 300.0  # a process wraps object keys with one data key for this long
TRANSIT_KEY_CACHE_SIZE = 10_000  # cached data keys: a month at one per five minutes
TRANSIT_BACKOFF_S = 5.0  # after a timeout, before the next request to Vault
MAX_TRANSIT_REDIRECTS = 3
VAULT_TOKEN_CHECK_INTERVAL_S = 10.0  # longest time between two token lookups

# ---- the audit log ---------------------------------------------------------------------------------
AUDIT_LINE_BYTES = 7680  # with its syslog header a line fits rsyslog's default maximum of 8096
AUDIT_WAITING_BYTES = 8 * MIB  # in memory, while the disk takes none
AUDIT_BATCH_BYTES = 1 * MIB  # that are sent together

# ---- commits -------------------------------------------------------------------------------------
COMMIT_ATTEMPTS = 5  # new epochs for one request, each only after the one before was proved dead
EPOCH_CACHE_KEYS = 8192  # keys that were written last, whose highest epochs a node remembers
FINISH_TIMEOUT_S = 2.0  # how long late votes are waited for before "decided" names who missed it
UNLOCK_DELAY_S = 0.05  # how long the unlock waits for late votes to travel with "decided"
LOCK_ATTEMPT_S = 1.0
LOCK_LATE_S = 0.25  # once one lock server refused: what the others get to say more

# ---- locks ---------------------------------------------------------------------------------------
LOCK_LEASE_S = 9.0
LOCK_REFRESH_S = 3.0
LOCK_TABLE_ENTRIES = 200_000

# ---- identity ------------------------------------------------------------------------------------
IDENTITY_REFRESH_INTERVAL_S = 1.5  # rereads the directory even without a notification
IDENTITY_READ_MIN_INTERVAL_S = 0.1  # so that unknown keys cannot cause a flood of reads
IDENTITY_CATCH_UP_TIMEOUT_S = 3.0  # for a notified node to apply a change
IDENTITY_STARTUP_QUORUM_TIMEOUT_S = 2.0  # then a starting node uses its local copy
MAX_MFA_FAILURES = 5  # consecutive wrong codes before a device is rate-limited
QUERY_BODY_BYTES = 256 * KIB  # a request of the IAM and STS APIs; a policy may be percent-encoded
OPENID_KEYS_TTL_S = 3600.0  # how long an issuer's keys are cached
OPENID_KEYS_MIN_INTERVAL_S = 10.0  # between two fetches caused by unknown key ids
OPENID_DOCUMENT_BYTES = 256 * KIB
OPENID_LOGIN_TIMEOUT_S = 600.0  # from the login page to the issuer's callback
OPENID_CLAIM_CHARS = 512  # per claim value; a token with a longer one is rejected
OPENID_CLAIM_VALUES = 500  # per claim, such as groups; a token with more is rejected
OPENID_TAGS = 50  # session tags per token
KEY_USE_RECORD_INTERVAL_S = 60  # how often a node records a key's use in memory
KEY_USE_STORE_INTERVAL_S = 60.0  # how often a node checks for uses to store
KEY_USE_RESOLUTION_S = 900  # a stored use is replaced only by one this much newer
IDENTITY_DOCUMENT_BYTES = 8 * MIB  # the encrypted directory of users, keys and policies

# ---- console and admin API -----------------------------------------------------------------------
# what a page waits for identities before it says that they are not known now
CONSOLE_ANSWER_S = 0.8
SESSION_S = 12 * 3600.0
LOGIN_BURST = 10  # attempts of one address or for one access key
LOGIN_REFILL_S = 6.0  # seconds until one more attempt is free
LOGIN_SOURCES = 4096  # addresses and keys remembered
ADMIN_BODY_BYTES = 64 * KIB
ARCHIVE_BYTES = 8 * MIB  # identities and settings that another server gave out,
ARCHIVE_UNPACKED_BYTES = 16 * MIB  # and what is in them together,
ARCHIVE_FILES = 20_000  # in so many files
ADMIN_PAGE = 1000  # users, policies or locks of one answer
CONSOLE_PAGE = 500  # objects of one page
ZIP_FILES = 10_000  # of one archive that the console makes

# ---- start-up ------------------------------------------------------------------------------------
MAX_ADMIN_ANSWER_BYTES = 64 * MIB  # what a command reads of one answer
MAX_CONFIG_BYTES = 1 * MIB  # the configuration file, and each file that a _FILE name points to
MIN_MEMORY_BYTES = 256 * MIB
MIN_PASSWORD_CHARACTERS = 8
BOOTSTRAP_TIMEOUT_S = 3.0  # one question to one drive of one node
POOLS_STEP_S = 0.5  # how often a node looks whether a change of pools can go on
CERTIFICATE_LOOK_S = 30.0  # how often a node looks whether its certificate was renewed
FILE_READ_TIMEOUT_S = 5.0  # for small files that are read while the node serves
HANDSHAKE_ASK_S = 1.0
DRAIN_S = 7.0  # what in-flight requests get at SIGTERM
LAST_WORDS_S = 0.5  # for unlocks that were just sent, when the node stops
# a worker, or a node's own process, that says nothing for so long is given up
WORKER_SILENT_S = 5.0
STOP_S = 9.5  # after SIGTERM the process ends, whatever hangs: what is left is as safe as after a power-off
NODE_LOOK_S = 0.5  # how often `holdfast node restart` asks how far a node is,
NODE_RETURN_S = 600.0  # and how long it waits for each of its steps
REPAIR_SEEN_S = 5.0  # after so long a node has heard what all drives have to repair
BOOTSTRAP_REPORT_S = 5.0  # how often a waiting node says what it waits for

# ---- observation -----------------------------------------------------------------------------------
METRIC_CHILDREN = 2048  # time series of one family; labels beyond it are gathered as "other"
LOG_VALUE_CHARACTERS = 4096  # a longer text in a log line is cut
RECENT_LOG_LINES = 5000  # that a node remembers for who asks it,
RECENT_REQUESTS = 2000
HISTORY_FINE_S, HISTORY_MINUTES = 10, 30  # steps of a node's history, and how far these go back;
HISTORY_COARSE_S, HISTORY_HOURS = 120, 12  # the same of the coarser ones
RECENT_BUCKET_CHARACTERS = 63  # of a wrong bucket name, which may be as long as a URL
FOLLOW_INTERVAL_S = 1.0  # how often `holdfast logs --follow` asks for news,
