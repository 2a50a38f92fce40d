"""Timeouts, sizes and concurrency limits that several modules share. Each name ends with its unit."""

from __future__ import annotations

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB

# ---- objects -------------------------------------------------------------------------------------
MAX_PUT_BYTES = 5 * 1024 * GIB  # a single PUT or copy
MAX_PART_BYTES = 5 * GIB
MIN_PART_BYTES = 5 * MIB  # except for the last part
MAX_PARTS = 10_000
MAX_OBJECT_BYTES = MAX_PARTS * MAX_PART_BYTES  # 48.8 TiB
MAX_KEY_BYTES = 1024
MAX_METADATA_BYTES = 2 * KIB  # user metadata: names plus values, as in S3
MAX_LIST_KEYS = 1000
LIST_PAGE_S = 10.0  # a listing that is still skipping deleted keys then returns a truncated page
MAX_DELETE_KEYS = 1000
PART_REPAIR_CONCURRENCY = 4  # parts repaired concurrently when an upload is completed
UPLOAD_SWEEP_S = 300.0  # between scans for leftovers of finished uploads
MAX_LIFECYCLE_RULES = 1000
LIFECYCLE_INTERVAL_S = 300.0  # between checks for work while idle
JOB_RETRY_INTERVAL_S = 15.0  # for daily jobs, after the cluster was unavailable
SLOW_FAILURE_S = 5.0  # a job avoids a remote target after a failure that took this long
LIFECYCLE_CONCURRENCY = 8  # concurrent deletes while there is no client traffic
EXPIRATION_BATCH = 100  # objects expired in one batch delete
MAX_INVENTORIES = 1000  # configurations per bucket
INVENTORIES_LISTED = 100  # configurations per response
INVENTORY_RUN_S = 50.0
INVENTORY_INTERVAL_S = 300.0  # between checks for work while idle
INVENTORY_FILE_BYTES = 16 * MIB  # compressed; held in memory until it is written
EVENTS_DOCUMENT_BYTES = 64 * KIB  # one outbox document of pending events
EVENTS_DOCUMENTS = 512  # outbox documents in the cluster, divided among its nodes
EVENTS_TRIES = 8  # documents tried in search of a free one
EVENTS_WRITE_S = 15.0  # outlasts a stall of the drives
EVENTS_INTERVAL_S = 0.5  # between polls of the outboxes
EVENTS_CONCURRENCY = 8  # keys whose events are sent concurrently, at first
MAX_EVENTS_CONCURRENCY = 512  # to all webhooks and brokers together
MAX_EVENTS_BACKOFF_S = 300.0
EVENTS_KEEP_S = 3 * 86400.0
REPLICATION_OPEN_S = 15.0  # to open a version, or to record its delivery
REMOTE_CREDENTIALS_S = 5.0  # between reloads of a credentials file
RESYNC_POLL_INTERVAL_S = 10.0
COLD_BLOCK_BYTES = 4 * MIB  # unit of requests and checksums in cold storage
COLD_PAGE_BLOCKS = 8192  # a large object's block checksums are stored in pages of this many
COLD_GRACE_S = 6 * 3600.0  # after a transition's last sign of life, unreferenced data is deleted
MIGRATION_BATCH = 250  # versions that a node claims at a time
MIGRATION_CONCURRENCY = 8  # concurrent keys while there is no client traffic
MIGRATION_DEADLINE_S = 30.0  # per page or document
MIGRATION_POLL_INTERVAL_S = 10.0  # between checks for work or a pause
MIGRATION_BEGIN_S = 300.0  # a start that has created no bucket by then is discarded
MAX_MIGRATION_REPORT_LINES = 1000  # versions listed in a report
MAX_XML_BYTES = 4 * MIB  # fits MAX_PARTS parts with a SHA-512 checksum each

BUCKET_CACHE_S = 10.0
BUCKET_CACHE_ENTRIES = 10_000
LARGE_BUCKET_BYTES = 4 * KIB  # of settings; only larger ones count towards the next limit
BUCKET_CACHE_BYTES = 32 * MIB
BUCKET_PAGE_BYTES = 16 * MIB  # of settings, after which a page of buckets ends early
BUCKET_NOTIFY_TIMEOUT_S = 4.0  # long enough for an unresponsive node to be declared offline

# ---- stripes -------------------------------------------------------------------------------------
STRIPE_DATA_BYTES = 1 * MIB  # data per stripe, for objects below LARGE_OBJECT_BYTES
LARGE_STRIPE_DATA_BYTES = 4 * MIB
LARGE_RECORD_BYTES = 8 * KIB  # about 100 parts; nodes cache such records when clients read them
SHORT_RANGE_BYTES = 64 * KIB  # such a range of an inline object needs few of its shards
SHORT_RANGE_LOOKUP_BYTES = 240 * KIB  # most bytes of inline shards that its lookup reads
INLINE_SHARD_BYTES = 128 * KIB  # shards up to this size are sent with their commit
UPLOAD_CONCURRENCY = 32  # uploads per node that hold stripe buffers
TRANSFER_LIMIT_S = 7 * 86400.0  # total limit of a transfer that keeps making progress
SYNC_BUDGET_S = 30.0  # checking or syncing a rebuilt shard file
BUFFER_WAIT_S = 10.0  # wait for stripe buffers when memory is exhausted
CPU_WORK_S = 10.0  # one task on a thread, such as encoding a stripe or deriving a key
SMALL_BODY_BYTES = 64 * KIB  # a body that arrives or leaves in one piece
STRIPES_IN_FLIGHT = 3  # most stripe buffers per upload or download
STRIPE_BATCH = 4  # stripes per drive operation, if memory allows

# ---- memory --------------------------------------------------------------------------------------
WORKER_BYTES = 48 * MIB  # memory of an idle worker
DRIVE_PROCESS_BYTES = 32 * MIB  # a drive process under load, with full memtables and cache
DRIVE_CACHE_BYTES = 4 * MIB  # a drive's catalog cache, unless the memory limit allows more
DRIVE_CONNECTION_BYTES = 512 * KIB  # receive buffers between one worker and one drive process
ARENA_BYTES = 256 * MIB  # a node's shared stripe buffers; pages are allocated on first use
REQUEST_BYTES = 64 * KIB  # memory assumed for any request
UPLOAD_BYTES = 2 * MIB  # an upload's data in transit to peers, excluding stripe buffers
SLOW_ROW_S = 0.5  # read-ahead stops for a client that takes this long per stripe row
ARENA_WAITERS = 1024

# ---- requests ------------------------------------------------------------------------------------
MAX_HEADER_BYTES = 32 * KIB
MAX_HEADERS = 256
MAX_PIPELINED_REQUESTS = 32  # the connection closes after these, and the client repeats the others
WAITING_INPUT_BYTES = 16 * MIB  # unfinished heads and pipelined requests of one port and process
UNREAD_OUTPUT_BYTES = 32 * MIB  # finished responses that wait for their clients, likewise
EVALUATION_WAIT_S = 3.0  # for a request's turn after expensive policy evaluations
IDLE_TLS_BYTES = 96 * MIB  # handshakes and TLS connections without a request, per process
HEADER_TIMEOUT_S = 10.0
BODY_PROGRESS_TIMEOUT_S = 30.0  # a client that is idle for this long is disconnected
BUFFERED_BODY_S = 15.0  # to receive a body that is read before authentication
DISCARDED_BODY_BYTES = 64 * KIB  # most of a rejected body to skip to keep the connection
MAX_CONNECTIONS = 4096
MIN_CLIENT_BYTES_PER_S = 32 * KIB  # a transfer's deadline grows with its size at this rate
ADMISSION_WAIT_S = 2.0  # a request that would queue longer gets 503 SlowDown immediately
TRANSFER_WAIT_S = 15.0  # the same for large uploads and downloads
STUCK_AFTER_S = 0.05  # a queue counts as stalled if no permit is released for this long
SLOW_CLIENT_S = 10.0  # total client delay before eviction in favor of queued requests
TRANSFER_BASE_S = 60.0  # fixed part of a transfer's deadline
OPEN_TIMEOUT_S = 15.0  # from a GET's admission to its first bytes
RESPONSE_KEEPALIVE_INTERVAL_S = 10.0  # between keep-alive bytes during a slow copy
MAX_CONFIGURATION_BYTES = 64 * KIB  # per bucket configuration document, which every node caches
MAX_FORM_FIELDS_BYTES = 20 * KIB  # the fields before the file in a POST upload
FORM_CONCURRENCY, FORMS_WAITING = 16, 64  # each POST upload buffers a chunk of its file
MAX_TAGS = 10
MAX_BUCKET_TAGS = 50
MAX_BUCKETS = 100_000  # in the cluster
MAX_BUCKETS_LISTED = 10_000
GROUP_DELETE_KEYS = 250  # keys deleted in one batch of messages
SINGLE_WRITE_CONCURRENCY = 16  # for keys of a batch that must be written individually
GROUP_LOCK_S = 2.0  # wait for a batch's locks before the batch is split in half

# ---- peers ---------------------------------------------------------------------------------------
PEER_FRAME_BYTES = 1 * MIB + 4 * KIB  # 1 MiB of shard data plus checksums
BACKGROUND_TICK_S = 0.1  # background work is aligned to multiples of this
SLOW_BACKGROUND_TICK_S = 0.5  # or of this, if its interval is about as long or longer
PEER_MAX_MESSAGE_BYTES = 17 * MIB  # the largest record (2.03 MiB) from each of eight drives
PEER_QUEUE_FRAMES = 8192
PEER_STREAM_AHEAD_BYTES = 1 * MIB  # received but unread data per stream
# A peer relays at its client's speed, so a download may stall slightly longer than a client may.
PEER_DOWNLOAD_IDLE_S = BODY_PROGRESS_TIMEOUT_S + 10.0
# An upload sends its first stripe only when the second is complete, which takes the slowest client minutes.
PEER_UPLOAD_IDLE_S = PEER_DOWNLOAD_IDLE_S + 2 * LARGE_STRIPE_DATA_BYTES / MIN_CLIENT_BYTES_PER_S
HEARTBEAT_INTERVAL_S = 0.5
QUIET_AFTER_S = 0.8  # a peer without traffic for this long is tried last and not waited for
SUSPECT_AFTER_S = 1.5
OFFLINE_AFTER_S = 2.5
HEARTBEAT_MAX_LAG_S = 3.0  # an event loop that lags more counts as offline
MAX_TIMEOUT_EXTENSION_S = 12.0  # the most that a slow cluster adds to the four values above
SLOWEST_PEER_S = 15.0  # limits a heartbeat, a keepalive ping or an incoming handshake
KEEPALIVE_INTERVAL_S = 5.0  # between probes on a data port's connection that receives nothing
GRPC_KEEPALIVE_INTERVAL_S = 15.0  # likewise for gRPC, where each ping wakes several threads

GAUGES_INTERVAL_S = 0.5  # between updates of drive and set state in heartbeats and metrics
STATUS_REPORT_INTERVAL_S = 1.0  # between requests for status reports while the console is in use
STATUS_REPORT_IDLE_INTERVAL_S = 5.0  # the same after this long without a viewer, if repair is idle

# ---- drives --------------------------------------------------------------------------------------
DRIVE_QUEUE_CALLS = 8192
DRIVE_STATE_CHECK_S = 3.0
DRIVE_REST_AFTER_S = 60.0  # without use; health checks then leave the disk alone
IDLE_TICK_S = 3 * DRIVE_STATE_CHECK_S  # between the jobs' polls on an idle node
IDLE_AFTER_S = 6.0  # without activity, for a node with peers; a single one needs resting drives
DRIVE_UNRESPONSIVE_CHECK_S = 1.5  # between checks of an unresponsive drive
LATE_DRIVE_S = 0.25  # a drive this far behind half of its node's drives is unresponsive
DRIVE_MESSAGE_BYTES = 16 * MIB  # largest message to or from a drive process
SCAN_PAGE_BYTES = 2 * MIB  # per drive, plus one record; a node sends all its pages together
DRIVE_EMBEDDED_SHARD_BYTES = 2 * KIB  # larger inline shards are appended to a segment
COMPACTION_NICE = 10  # added to the niceness of compaction threads
DRIVE_FILE_THREADS = 4  # for writes and checks, and as many again for downloads
DRIVE_WRITE_BEHIND_BYTES = 4 * MIB  # dirty data per shard file before writeback starts
DRIVE_DIRECT_FILE_BYTES = 1 * MIB  # shard files of at least this size bypass the page cache
DRIVE_BULK_GROUPS = 8  # most stripes in progress on a node's drives of one set; others wait
DRIVE_OPEN_STAGES = 1024  # shard files being written concurrently
DRIVE_INLINE_SYNC_MAX_S = 0.0005  # a faster log sync is not worth a thread
DRIVE_LAZY_SYNC_S = 0.5  # longest delay until flags and queue rows are durable
DRIVE_STAGE_IDLE_S = 6 * 3600.0  # an unfinished shard file is deleted after this idle time
DRIVE_RECALL_S = 20.0  # how long a drive remembers superseded commits, in memory only
DRIVE_SUPERSEDED_KEPT = 32_768  # most superseded commits remembered
DRIVE_STAGED_KEEP_S = 24 * 3600.0  # retention of a finished shard file that has no record
DRIVE_UNLINK_AFTER_S = 60.0  # an unreferenced shard file is kept this long for active reads
DRIVE_LOW_SPACE_UNLINK_AFTER_S = 15.0  # the same when space is low; a read's first pin comes sooner
DRIVE_LOW_SPACE_PIN_S = 30.0  # how long a pin lasts when space is low; older nodes renew every 20 s
SHARD_KEEP_INTERVAL_S = 4.0  # reads that are this old pin their shard files this often
DRIVE_HOUSEKEEPING_S = 60.0
WATERMARK_INTERVAL_S = 0.5  # between exchanges of drive watermarks
WATERMARK_STARTUP_INTERVAL_S = 0.1  # the same while drives wait for the rollback check
WATERMARK_PEER_TIMEOUT_S = 10.0  # wait for an online peer that reports no watermarks
DRIVE_START_S = 10.0  # timeout for a drive process's first response
START_PER_DRIVE_S = 0.6  # a node's drives start together and share the CPU, so many get longer
DRIVE_RESPAWN_MIN_S = 0.2
DRIVE_RESPAWN_MAX_S = 10.0

# ---- adaptive timeouts ---------------------------------------------------------------------------
# Upper limits; node.cluster.quorum.latency_tracker derives shorter timeouts from observed latencies.
STRAGGLER_TIMEOUT_S = 0.25  # wait for spare shards after a write has reached quorum
SHARD_WRITER_LAG_S = 0.4  # a shard writer this far behind the others is dropped
SHARD_READER_LAG_S = 0.4  # a shard stream without a frame for this long is replaced
MAX_SHARD_READER_LAG_S = 4.0  # the same if no replacement is left
HEDGE_FLOOR_S = 0.02
HEDGE_CEILING_S = 0.25
SLOW_FACTOR = 3.0  # a node is slow if its latency is this multiple of the others'
SLOW_KEEP_S = 10.0  # how long a slow node is avoided

# ---- backpressure --------------------------------------------------------------------------------
NOTICEABLE_DELAY_S = 0.25  # shorter delays extend no timeout
STALL_TIMEOUT_S = 15.0  # a drive or peer that a quorum needs may make no progress for this long
MAX_CALL_S = 60.0  # one call to a drive or peer that makes progress
MAX_QUEUE_WAIT_S = (
    120.0  # one wait for admission, a buffer or a stream while the cluster is saturated
)

# ---- repair --------------------------------------------------------------------------------------
REPAIR_INTERVAL_S = 2.0
REPAIR_CONCURRENCY = 8
REPAIR_GROUP_KEYS = 16  # keys repaired with one message per node and step
REPAIR_RUN_S = 45.0
REPAIR_DEADLINE_S = 60.0
RESOLVE_AFTER_S = 5.0  # until then, an in-doubt write is left to its coordinator
RESOLVE_INTERVAL_S = 4.0
COLLECT_AFTER_S = 300.0  # minimum age of a tombstone before its grace period
COLLECT_STRAY_S = 3600.0  # between searches of all drives for tombstones that only some still hold
COLLECT_GRACE_S = 60.0  # for which every drive must have held a tombstone
COLLECT_INTERVAL_S = 5.0
REDUNDANCY_SCAN_PAGE = 500
MAX_REBUILD_RETRY_KEYS = 10_000  # keys still missing after a rebuild scan, retried individually
ROLLBACK_WARN_AFTER_S = 30.0  # a rolled-back drive waits this long for peers before a warning

# ---- rebalancing ---------------------------------------------------------------------------------
MOVE_GRACE_S = 60.0  # without a stored layout, the previous copy outlasts any listing
MAX_PENDING_MOVE_DELETES = 50_000  # previous copies awaiting deletion


# ---- scrub ---------------------------------------------------------------------------------------
SCRUB_EVERY_S = 14 * 86400.0  # from the end of a drive's scrub to the next

# ---- bucket usage --------------------------------------------------------------------------------
RECOUNT_EVERY_S = 14 * 86400.0  # between recounts of a drive's usage counters

# ---- bucket access logs --------------------------------------------------------------------------
ACCESS_LOG_AGE_S = 300.0  # buffered lines are written as an object at this age
ACCESS_LOG_OBJECT_BYTES = 4 * MIB  # or at this size
ACCESS_LOG_WAITING_BYTES = 16 * MIB  # buffer per node; further lines are dropped

# ---- Vault ---------------------------------------------------------------------------------------
TRANSIT_KEY_LIFETIME_S = 300.0  # a process wraps object keys with one data key for this long
TRANSIT_KEY_CACHE_SIZE = 10_000  # cached data keys: a month at one per five minutes
TRANSIT_BACKOFF_S = 5.0  # after a timeout, before the next request to Vault
MAX_TRANSIT_REDIRECTS = 3
VAULT_TOKEN_CHECK_INTERVAL_S = 10.0  # longest time between two token lookups

# ---- audit log -----------------------------------------------------------------------------------
AUDIT_LINE_BYTES = 7680  # with its syslog header a line fits rsyslog's default maximum of 8096
AUDIT_WAITING_BYTES = 8 * MIB  # memory buffer for lines that are not on disk yet
AUDIT_BATCH_BYTES = 1 * MIB  # sent in one batch

# ---- commits -------------------------------------------------------------------------------------
COMMIT_ATTEMPTS = 5  # epochs per request; each needs proof that the previous one failed
EPOCH_CACHE_KEYS = 8192  # recently written keys whose highest epoch a node caches
FINISH_TIMEOUT_S = 2.0  # wait for late votes before the commit notification lists missed drives
UNLOCK_DELAY_S = 0.05  # wait for late votes, to send the unlock with the commit notification
LOCK_ATTEMPT_S = 1.0
LOCK_LATE_S = 0.25  # wait for the other lock servers after one has refused

# ---- locks ---------------------------------------------------------------------------------------
LOCK_LEASE_S = 9.0
LOCK_REFRESH_S = 3.0
LOCK_TABLE_ENTRIES = 200_000

# ---- identity ------------------------------------------------------------------------------------
IDENTITY_REFRESH_INTERVAL_S = 1.5  # rereads the directory even without a notification
IDENTITY_READ_MIN_INTERVAL_S = 0.1  # so that unknown keys cannot cause a flood of reads
IDENTITY_CATCH_UP_TIMEOUT_S = 3.0  # for a notified node to apply a change
IDENTITY_COPY_WAIT_S = 0.5  # how long a change waits for a node's local copy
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
IDENTITY_DOCUMENT_BYTES = 8 * MIB  # one change, or all identities while they are a single document
IDENTITY_DIRECTORY_BYTES = 512 * MIB  # all identities with their indexes, in each process's memory
IDENTITY_HEAD_BYTES = 32 * KIB  # above this, the head document's changes move to a log segment
IAM_LIST_SKIPPED_NAMES = 2000  # a filtered listing returns a truncated page after skipping these
CONSOLE_IDENTITY_PAGE = 200  # rows of a console page, and choices in a list

# ---- console and admin API -----------------------------------------------------------------------
CONSOLE_IDENTITY_TIMEOUT_S = 0.8  # after this, a page shows identities as unavailable
SESSION_S = 12 * 3600.0
LOGIN_BURST = 10  # attempts per address or access key
LOGIN_REFILL_S = 6.0  # time to regain one attempt
LOGIN_SOURCES = 4096  # addresses and keys remembered
ADMIN_BODY_BYTES = 64 * KIB
ARCHIVE_BYTES = 8 * MIB  # an uploaded archive of identities or bucket settings
ARCHIVE_UNPACKED_BYTES = 16 * MIB
ARCHIVE_FILES = 20_000
ARCHIVE_JSON_VALUES = 1_000_000  # each takes up to 100 bytes when parsed
RESTRICTED_ARCHIVE_BYTES = (
    1 * MIB
)  # unpacked, if only its contents can show that the caller may import it
ARCHIVES_WAITING = 8  # a port handles one archive at a time
ADMIN_PAGE = 1000  # users, policies or locks per response
CONSOLE_PAGE = 500  # objects or buckets per page
ZIP_FILES = 10_000  # per zip download from the console

# ---- start-up and shutdown -----------------------------------------------------------------------
MAX_ADMIN_RESPONSE_BYTES = 64 * MIB  # largest response that the command line reads
MAX_CONFIG_BYTES = 1 * MIB  # the configuration file, and each file that a _FILE name points to
MIN_MEMORY_BYTES = 256 * MIB
MAX_NODE_DRIVES = 64  # heartbeats carry the state of a node's drives in 64-bit masks
MIN_PASSWORD_CHARACTERS = 8
BOOTSTRAP_TIMEOUT_S = 3.0  # per request to one drive
POOLS_STEP_S = 0.5  # between checks whether a pool change can advance
CERTIFICATE_CHECK_INTERVAL_S = 30.0  # between checks for a renewed certificate
FILE_READ_TIMEOUT_S = 5.0  # for small files that are read while the node serves
HANDSHAKE_REQUEST_TIMEOUT_S = 1.0
DRAIN_S = 7.0  # time for in-flight requests after SIGTERM
UNLOCK_FLUSH_S = 0.5  # time at shutdown to deliver unlocks that were just sent
WORKER_TIMEOUT_S = 5.0  # a worker that is stuck for this long is replaced
STOP_S = 9.5  # forced exit after SIGTERM, which is as safe as a power failure
NODE_POLL_INTERVAL_S = 0.5  # between polls during a rolling restart
LAYOUT_REQUEST_TIMEOUT_S = 60.0  # adding drives starts and formats them
REPLICATION_SETUP_TIMEOUT_S = 40.0  # for one bucket; it takes some 15 round trips to the target
STANDBY_REQUEST_TIMEOUT_S = 35.0  # a planned switch may take 30 s
NODE_RESTART_TIMEOUT_S = 600.0  # timeout of each step of a rolling restart
REPAIR_STATUS_DELAY_S = 5.0  # time for a node to learn the repair backlog of all drives
BOOTSTRAP_REPORT_S = 5.0  # between log lines that report what bootstrap is waiting for

# ---- observability -------------------------------------------------------------------------------
METRIC_BUCKETS = 1_000  # that have series of their own
METRIC_CHILDREN = 4096  # series per family; further ones are merged as "other"
LOG_VALUE_CHARACTERS = 4096  # longer values in a log line are truncated
RECENT_LOG_LINES = 5000  # kept in memory for `holdfast logs`
RECENT_REQUESTS = 2000
HISTORY_FINE_S, HISTORY_MINUTES = 10, 30  # resolution and retention of a node's history
HISTORY_COARSE_S, HISTORY_HOURS = 120, 12
RECENT_BUCKET_CHARACTERS = 63  # truncates invalid bucket names, which may be as long as a URL
FOLLOW_INTERVAL_S = 1.0  # between polls of `holdfast logs --follow`
ADMIN_STREAMS = 16  # `mc admin trace` and `mc admin logs` clients of one node
ADMIN_STREAM_INTERVAL_S = 0.25  # between a stream's polls of each node
ADMIN_STREAM_KEEPALIVE_S = 1.0
TRACE_DETAILS_S = 10.0  # a node records paths and headers for this long after a trace's last poll
TRACE_DETAILS_PAGE = 200  # requests with details per response to another node
TRACE_VALUE_CHARACTERS = 1200  # a trace shortens longer paths, queries and header values
TRACE_HEADERS_CHARACTERS = 3000  # a trace omits further headers of a request or response
