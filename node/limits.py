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
PARTS_MENDED_AT_ONCE = 4  # of an upload that is completed, brought to drives that lack them
SWEEP_AT_ONCE = 8  # clean-up writes beside each other
SWEEP_DEADLINE_S = 30.0
UPLOAD_SWEEP_S = 300.0  # what ended uploads left is looked for this often
HEADERS_PATIENCE_S = 1.0  # for what an answer says beside the object itself
MAX_RETENTION_YEARS = 100  # of a bucket's object lock
MAX_LIFECYCLE_RULES = 1000
MAX_NEWER_VERSIONS = 100  # that a lifecycle rule may ask to keep
LIFECYCLE_TURN_S = 50.0
LIFECYCLE_PAUSE_S = 3.0  # between two turns while there is something to do
LIFECYCLE_LOOK_S = 300.0  # how often a node looks whether there is
LOOK_AFTER_FAILURE_S = 15.0  # for it and other daily jobs, when the cluster could not say
LIFECYCLE_AT_ONCE = 8  # deletions beside each other while no client is served
EXPIRED_TOGETHER = 100  # objects that a rule lets go in one group of deletes
EXPIRED_BESIDE = 10  # while clients are served, whom a longer burst would keep waiting
LIFECYCLE_DEADLINE_S = 30.0  # of one deletion, or one page
MAX_INVENTORIES = 1000  # configurations of a bucket
INVENTORIES_LISTED = 100  # of them in one answer
INVENTORY_TURN_S = 50.0
INVENTORY_PAUSE_S = 3.0  # between two turns while there is something to do
INVENTORY_LOOK_S = 300.0  # how often a node looks whether there is
INVENTORY_RETRY_S = 3600.0  # after a destination refused a report
INVENTORY_DEADLINE_S = 30.0  # of one page, or one file
INVENTORY_FILE_BYTES = 16 * MIB  # compressed; a file is in memory until it is written
INVENTORY_AT_ONCE = 8
EVENTS_DOCUMENT_BYTES = 64 * KIB  # of events that wait together
EVENTS_DOCUMENTS = 512  # of such documents in the cluster, shared by its nodes
EVENTS_TRIES = 8  # documents that are looked at for a free one
EVENTS_WRITE_S = 5.0
EVENTS_PAUSE_S = 0.5  # between two looks at the outboxes
EVENTS_LOOK_S = 60.0  # the same at a node that has no webhooks
EVENTS_TURN_S = 20.0
EVENTS_DEADLINE_S = 10.0  # of one document
EVENTS_POST_S = 10.0  # for a webhook's answer
EVENTS_AT_ONCE = 8  # keys whose events are sent beside each other
EVENTS_REST_S = 1.0  # after the first failure; each further one doubles it
EVENTS_REST_MOST_S = 300.0
EVENTS_KEEP_S = 3 * 86400.0
REPLICATION_OPEN_S = 15.0  # to find a version, and to note that it arrived
REPLICATION_ANSWER_BYTES = 64 * KIB
REPLICATION_PART_TRIES = 3
REMOTE_CHECK_S = 15.0  # for the request that checks a target's credentials and region
REMOTE_CREDENTIALS_S = 5.0  # how long credentials are used before their file is read again
REPLICA_AHEAD_S = 86400.0  # how much newer than now a version of another cluster may be
REPLICATION_LINE = 2000  # versions that wait, above which a resync lines up no more
REPLICATION_LOOK_S = 10.0
REPLICATION_WALK_S = 86400.0  # a replicated bucket's versions are looked through this often
REPLICATION_WALK_TURN_S = 40.0
RESYNC_PAUSE_S = 3.0
RESYNC_AT_ONCE = 8
RESYNC_POLL_S = 2.0  # how often a command asks how far a resync is
RESYNC_PATIENCE_S = 60.0  # with one that makes no progress
COLD_BLOCK_BYTES = 4 * MIB  # of an object at another endpoint: one request, and one checksum
COLD_MOST_BYTES = 5 * GIB  # larger objects stay: no endpoint takes more in one piece
COLD_AT_ONCE = 2  # objects that leave beside each other while no client is served
COLD_GRACE_S = 6 * 3600.0  # to bring an object there; what no record names by then is deleted there
COLD_DEADLINE_S = 30.0  # of one document or one record
COLD_LOOK_S = 300.0  # how often a node looks whether it is time to go through what lies there
COLD_TURN_S = 40.0
COLD_REFUSALS = 8  # consecutive objects that a target refuses before transitions to it pause
MIGRATION_RANGE_BYTES = 4 * MIB  # of an object that is migrated: one request, in memory
MIGRATION_KEY_VERSIONS = 100_000  # of one key, which are looked at together
MIGRATION_BATCH = 250  # versions that a node takes at once
MIGRATION_AT_ONCE = 8  # keys beside each other while no client is served
MIGRATION_FETCHES = 64  # versions on their way at once because clients asked for them
MIGRATION_PASSED_BYTES = 16 * MIB  # larger ones are passed on to who asks while they come
MIGRATION_AHEAD_PAGES = 10  # of the other listing that are counted between two shares
MIGRATION_DEADLINE_S = 30.0  # of one page, or one document
MIGRATION_WRITE_S = 60.0  # to commit a version, once its data is here
MIGRATION_TURN_S = 40.0
MIGRATION_PAUSE_S = 1.0  # between two turns while there is something to do
MIGRATION_LOOK_S = 10.0  # how often a node looks whether there is, or whether it is paused
MIGRATION_RETRY_S = 15.0  # after the source could not be asked
MIGRATION_REST_S = 60.0  # between two rounds, or as long as the last one took
MIGRATION_POLL_S = 2.0  # how often a command asks how far a round is
MIGRATION_BEGIN_S = 300.0  # a start that made no bucket by then was cut short, and is forgotten
MIGRATION_PATIENCE_S = 120.0  # with one that waits
MIGRATION_SOURCE_BUCKETS = 1_000_000  # that `migrate plan` lists at a source
MIGRATION_NAMED = 1000  # versions that a report names
MIGRATION_MARKS = 20  # shares that the rate is taken from
MAX_XML_BYTES = 4 * MIB  # the longest names MAX_PARTS parts with an SHA512 each

BUCKET_MEMORY_S = 10.0
BUCKET_MEMORY_ENTRIES = 10_000
BUCKET_NEWS_S = 4.0  # for every living node to hear of a change: a silent one is dead before
BUCKET_NEWS_AGAIN_S = 0.1

# ---- stripes -------------------------------------------------------------------------------------
STRIPE_DATA_BYTES = 1 * MIB  # data bytes a stripe, objects below LARGE_OBJECT_BYTES
LARGE_STRIPE_DATA_BYTES = 4 * MIB
LARGE_OBJECT_BYTES = 32 * MIB
INLINE_SHARD_BYTES = 128 * KIB  # shards up to this size live in the catalog, not in a file
LARGE_STRIPE_UPLOADS = (
    4  # of a node that have large stripes at once; further ones get small stripes
)
UPLOADS_AT_ONCE = 32  # uploads of clients that hold stripe buffers, for each node
STAGED_AT_ONCE = 64  # bodies of whatever origin that do
TRANSFER_LIMIT_S = 7 * 86400.0  # an upload or download is bounded by progress, and by this in all
SYNC_BUDGET_S = 30.0  # checking or syncing a rebuilt shard file
BUFFER_WAIT_S = 10.0  # for stripe buffers when the node's memory is in use
BUFFER_PATIENCE_S = (
    60.0  # the same for an upload: it was admitted, so it is slowed down, not refused
)
CPU_WORK_S = 10.0  # one piece of work that a thread was given: a stripe to encode, a key to derive
SMALL_BODY_BYTES = 64 * KIB  # digested and encoded on the loop, a thread would cost more
STRIPES_IN_FLIGHT = 3  # stripe buffers an upload or download holds at the most
STRIPES_TOGETHER = 4  # that a drive reads or writes with one verb, where memory is to spare,
DRIVE_RUN_BYTES = 2 * MIB  # and no more of them than make so much of its shard

# ---- memory --------------------------------------------------------------------------------------
PROCESS_BYTES = 144 * MIB  # a node and four drive processes, before clients ask for anything
WORKER_BYTES = 48 * MIB  # of a further process that serves clients, before they ask for anything
WORKER_SHARE_BYTES = 128 * MIB  # of the node's memory that each needs at least, with its clients,
USUAL_MEMORY_BYTES = 512 * MIB  # and what each has where nobody says how many there are
ARENA_BYTES = 256 * MIB  # shared stripe-buffer memory of a node; pages are touched only when used
ARENA_SHARE = 0.375  # and no more of the node's memory than this
REQUEST_BYTES = 64 * KIB  # what any request holds
BODY_COPIES = 3  # of a body that is taken or given in one piece: itself, its shards, on their way
LIST_BYTES = 2 * MIB  # a page of MAX_LIST_KEYS as several drives tell it
UPLOAD_BYTES = 2 * MIB  # beside its stripe buffers: what is on its way to peers
DOWNLOAD_STRIPES = 3  # that a download holds while it reads ahead
SLOW_ROW_S = 0.5  # a client that takes so long over a row of a stripe is read ahead for no more,
QUICK_BYTES = 4 * MIB  # until it took so much
QUICK_BYTES_PER_S = 4 * MIB  # at this rate
LEND_AFTER_S = 1.0  # after a request needed lent memory, nothing is lent for so long
ROWS_READ_AT_ONCE = 16  # for clients that are read for row by row
ROWS_REBUILT_AT_ONCE = 4  # of them
ARENA_WAITERS = 1024
FREED_MEMORY_KEPT_BYTES = 32 * MIB  # that the node's heap does not give back to the kernel

# ---- requests ------------------------------------------------------------------------------------
MAX_HEADER_BYTES = 32 * KIB
HEADER_TIMEOUT_S = 10.0
BODY_PROGRESS_TIMEOUT_S = 30.0  # a client that sends or takes nothing for so long is dropped
KEEPALIVE_IDLE_S = 75.0
CLIENT_READ_AHEAD_BYTES = 256 * KIB  # of an upload, received and not yet taken by its request
DISCARDED_BODY_BYTES = 64 * KIB  # the rest of a refused upload that a kept connection may skip
MAX_CONNECTIONS = 4096
MIN_CLIENT_BYTES_PER_S = 32 * KIB  # a transfer's deadline grows with its size at this rate
ADMISSION_WAIT_S = 2.0  # who would wait longer for its turn is rejected with 503 SlowDown at once
TRANSFER_WAIT_S = 15.0  # the same for long uploads and downloads
STUCK_AFTER_S = 0.05  # so long without a permit that came free, and nobody waits for one
NODE_BYTES_PER_S = 1 * GIB  # no node moves more for all of its clients
SLOW_CLIENT_S = 10.0  # what a client may be slow in all before it is evicted for those in the queue
TRANSFER_BASE_S = 60.0  # what a transfer may take beyond its bytes
SLOW_REQUEST_S = 3.0  # beyond it a request is logged though it went well
SLOW_BYTES_PER_S = 4 * MIB  # and a transfer below this rate
OPEN_TIMEOUT_S = 15.0  # from a GET's admission to its first bytes
ANSWER_BEAT_S = 10.0  # a client that waits for a slow copy hears so often that it goes on
LINGER_S = 2.0  # after an early answer: how long the rest of the upload is thrown away
MAX_XML_ELEMENTS = 65_536
MAX_XML_DEPTH = 16
MAX_CONFIGURATION_BYTES = (
    64 * KIB
)  # one document of a bucket's configuration; each node remembers it
MAX_FORM_FIELDS_BYTES = 20 * KIB  # of an upload by a form: what stands in front of the file
FORMS_AT_ONCE, FORMS_WAITING = 16, 64  # each holds a piece of its file in memory
MAX_TAGS = 10
MAX_BUCKET_TAGS = 50
MAX_BUCKETS_LISTED = 10_000
DELETED_TOGETHER = 250  # keys whose deletes travel in the same messages
DELETED_TOGETHER_BYTES = 4 * MIB  # of inline shards that a drive copies to older versions for them
SINGLES_AT_ONCE = 16  # keys of such a group that have to be written one by one
GROUP_LOCK_S = 2.0  # how long a group waits for its locks before it is halved
GROUPS_AT_ONCE = 2  # of a request: while one is on its way, the other is judged

# ---- peers ---------------------------------------------------------------------------------------
PEER_FRAME_BYTES = 1 * MIB + 4 * KIB  # of a message: shards of a mebibyte, and their checksums
BACKGROUND_TICK_S = 0.1  # background work of a node begins on these ticks of the clock
GATHER_TURNS = 4  # of the event loop, that a batch of messages or verbs waits for company
PEER_MAX_MESSAGE_BYTES = 16 * MIB
PEER_QUEUE_FRAMES = 8192
PEER_STREAM_AHEAD_BYTES = 1 * MIB  # of each stream, received and not yet taken
# A peer relays at its client's pace, so a download may stand still as long as a client may, and a bit.
PEER_DOWNLOAD_IDLE_S = BODY_PROGRESS_TIMEOUT_S + 10.0
# An upload comes in whole stripes, the first one when the second is there: that takes the slowest client minutes.
PEER_UPLOAD_IDLE_S = PEER_DOWNLOAD_IDLE_S + 2 * LARGE_STRIPE_DATA_BYTES / MIN_CLIENT_BYTES_PER_S
TELL_WAIT_S = 0.005  # how long a message that wants no reply waits for one to travel with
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
DRIVE_SICK_CHECK_S = 1.5  # how often a drive that does not answer is looked at
LATE_DRIVE_S = (
    0.25  # what a drive may stay behind half of its neighbours before it counts as silent
)
LATE_WITH_MANY_S = 1.0  # the same, where it was asked many things in one message
DRIVE_RESERVE_FRACTION = 0.01  # of each drive, that shards leave free
DRIVE_RESERVE_BYTES = 1 * GIB  # and no less than this,
DRIVE_RESERVE_MOST = 0.05  # unless it is more than this share of a small drive
DRIVE_FULL_S = 60.0  # a drive that refused data for want of room is shown as full for so long
DRIVE_MESSAGE_BYTES = 16 * MIB  # the longest message to or from a drive process
SCAN_PAGE_BYTES = (
    2 * MIB
)  # of records in a page of a scan, and one record: a node sends those of its drives together
DRIVE_EMBEDDED_SHARD_BYTES = 2 * KIB  # larger inline shards get a row of their own
DRIVE_MEMTABLE_BYTES = 4 * MIB  # of the catalog's rows; three at the most
DRIVE_SHARD_MEMTABLE_BYTES = 8 * MIB  # of inline shards that have rows of their own
DRIVE_BLOCK_CACHE_BYTES = 4 * MIB
DRIVE_NEW_FILES = 10  # written-out memtables of a catalog before they are joined with the rest
COMPACTION_NICE = 10  # by so much the threads that do it stand back
DRIVE_CATALOG_FILES = 128  # files the catalog keeps open
DRIVE_FILE_THREADS = 4
DRIVE_WRITE_BEHIND_BYTES = 4 * MIB  # of a shard file, that may gather before they go to the device
DRIVE_DIRECT_FILE_BYTES = 1 * MIB  # shard files of this size and more go past the page cache,
DRIVE_ALLOCATE_AHEAD_BYTES = 16 * MIB  # into room that is taken so far ahead
DRIVE_BULK_GROUPS = 8  # stripes that a node's drives are given at once; others wait
DRIVE_OPEN_STAGES = 1024  # shard files being written at once
DRIVE_DOUBT_S = (
    3.0  # files synced so long before a failed sync are read again: since the last good check
)
DRIVE_SYNC_HERE_S = 0.0005  # a log sync that takes less is not worth another thread
DRIVE_FRAME_HERE_S = 0.002  # nor is a read or a write of a shard file
DRIVE_LAZY_SYNC_S = 0.5  # flags and queue rows are durable after this at the latest
DRIVE_STAGE_IDLE_S = 6 * 3600.0  # an unfinished shard file that nobody writes to is dropped
ATTEMPT_LIFE_S = (
    12.0  # from a write's first commit, queued for its lock as well, to the last vote that counts
)
DRIVE_RECALL_S = (
    20.0  # so long a drive remembers what it took and let go; one opened since may have forgotten
)
DRIVE_LET_GO_KEPT = 32_768  # such versions
DRIVE_REGISTERS_KEPT = 1024  # that a drive keeps decoded, since the next verb will be about them
DRIVE_STAGED_KEEP_S = 24 * 3600.0  # a finished one that no record came for
DRIVE_RETIRED_KEEP_S = (
    7 * 86400.0
)  # what lay on a drive before it was made a new one, once that is filled
DRIVE_QUARANTINE_KEEP_S = 24 * 3600.0
DRIVE_UNLINK_AFTER_S = (
    60.0  # a shard file outlives its last record by so much, for readers under way
)
READINGS_TOLD_S = 20.0  # so often drives hear what long readings need, thrice in that time
DATA_TOLD_AT_ONCE = 1024  # ids of shard files in a message
DRIVE_TIGHT_FRACTION = 0.05  # with less room than this above the reserve, it goes at once
DRIVE_HOUSEKEEPING_S = 60.0
DRIVE_BALLAST_BYTES = (
    64 * MIB
)  # beside the catalog, that it gets back when others have filled the drive
DRIVE_OPENINGS_KEPT = 1000  # of each drive: what others remember of earlier ones says nothing
OPENINGS_REMEMBERED = 4  # of each drive of others
WATERMARK_TURN_S = 0.5  # how often nodes tell each other how far their drives have come
WATERMARK_LOOK_S = 0.1  # likewise, while drives wait for that after a start
WATERMARK_ASK_S = 1.0
WATERMARK_PATIENCE_S = 10.0  # a living node that has nothing to say is not waited for any longer
DRIVE_START_S = 10.0  # a process may take so long to answer for the first time
DRIVE_RESPAWN_MIN_S = 0.2
DRIVE_RESPAWN_MAX_S = 10.0

# ---- the adaptive bound ----------------------------------------------------------------------------
# Ceilings, where node.quorum.latencies finds shorter ones from what the others take.
STRAGGLER_BOUND_S = 0.25  # how long an acknowledgement waits for margin beyond the quorum
SHARD_WRITER_LAG_S = 1.0  # a shard writer that stays so far behind the others is dropped
SHARD_SYNC_GRACE_S = 1.0  # what slower drives get to sync once a quorum of shards is durable
SHARD_READ_AHEAD = 2  # stripes that a shard stream fetches before they are asked for
SHARD_READER_LAG_S = 0.5  # a shard stream that stays so long without a frame is replaced
SHARD_READER_PATIENCE_S = 4.0  # what it may take where no other is left
HEDGE_FLOOR_S = 0.02
HEDGE_CEILING_S = 0.25
SCAN_KEY_S = 1e-4  # more for each key of a page: a busy drive is not a late one
SPEED_SAMPLES = 64  # answers of a node that are remembered, by class of work
SLOW_FACTOR = 3.0  # a node is slow that takes so many times what the others take
SLOW_FLOOR_S = 0.002  # and at least so much longer
SLOW_KEEP_S = 10.0  # others are preferred to it for so long, then it is tried again

# ---- repair --------------------------------------------------------------------------------------
REPAIR_INTERVAL_S = 2.0
REPAIR_AT_ONCE = 8
REPAIR_PAGE = 1000
HEAL_TOGETHER = 16  # keys that are repaired with one message to each node and step
HEAL_TOGETHER_BESIDE = 2  # while clients are served, whom a longer burst would keep waiting
HEAL_TOGETHER_BYTES = 4 * MIB  # of their objects; larger ones are repaired one by one
HEAL_TOGETHER_S = 5.0  # a step without answers for so long, and they are, too
REPAIR_BATCH = 8192  # entries of one round: those with the smallest margin
REPAIR_TURN_S = 45.0
REPAIR_AGAIN_S = (
    10.0  # so long at least what could not be repaired stands behind all that was not tried,
)
REPAIR_AGAIN_MOST_S = 3600.0  # and at most
SETBACKS_KEPT = 65_536  # objects that could not be repaired, of which a node knows since when
PAUSE_REFRESH_S = 30.0  # how often a node reads whether repair is paused
PAUSE_READ_S = 5.0
REPAIR_DEADLINE_S = 60.0
RESOLVE_AFTER_S = 5.0  # an in-doubt write is its coordinator's business for so long
RESOLVE_INTERVAL_S = 4.0
RESOLVE_DEADLINE_S = 10.0  # of one key
RESOLVE_TURN_S = 10.0  # what each node in the queue gets before the next one tries
COLLECT_AFTER_S = 300.0  # a tombstone is younger than this: nobody looks at it
COLLECT_STRAY_S = (
    3600.0  # one so old is anybody's, whosever turn it was: some drives have let it go, say
)
COLLECT_SETTLE_S = 60.0  # from when all drives were seen to have it until it goes
COLLECT_INTERVAL_S = 30.0
COLLECT_PAGE = 256  # tombstones of a set that a node lets go in one turn
COLLECT_WAITING = 4096  # that were seen everywhere and have not gone yet
COLLECT_PATIENCE_S = 3600.0  # how long the repair queue may keep them waiting
CENSUS_PAGE = 500
CENSUS_ASK_S = 5.0  # a page of one drive
CENSUS_CHECKS_AT_ONCE = 8  # shard files of one drive whose size is asked for in one message
CENSUS_DOUBTS = 20_000  # keys of a set that are looked at twice, because they seemed to lack shards
CENSUS_SECOND_LOOK_S = 2.0  # after the walk began, at the earliest: what was being written is there
CENSUS_SHORT_KEPT = 20_000  # keys that lack shards, handed to repair
CENSUS_TURN_S = 50.0
CENSUS_PAUSE_S = 1.0
CENSUS_FOLLOW_S = 0.5  # how often a command asks how far a census is
CENSUS_PATIENCE_S = 60.0  # a command gives up on a census that makes no progress for so long
FILL_AT_ONCE = 4  # keys brought to a replaced drive beside each other
FILL_LACKING = 10_000  # keys that a replaced drive still lacks after a walk, tried again one by one
FILL_TURN_S = 50.0
RENEWAL_PATIENCE_S = (
    30.0  # a drive that has forgotten waits so long for the others before its operator is told
)
FILL_PAUSE_S = 3.0

# ---- moving to new homes ---------------------------------------------------------------------------
MOVE_AT_ONCE = 4  # keys that are moved beside each other
MOVE_TURN_S = 50.0
MOVE_PAUSE_S = 3.0
MOVE_GRACE_S = 60.0  # a former copy outlives its move by so much: longer than any listing takes
MOVE_WAITING = 50_000  # former copies that wait for that

PROOF_PAUSE_S = 15.0  # between two censuses that prove repair
PROOF_REST_FACTOR = 9.0  # and so many times what the last one took: a tenth of the time at the most
PROOF_QUEUE_AGE_S = 10.0  # repair has caught up when nothing in its queue is older
PACE_REST_FACTOR = (
    3.0  # while clients are served, background work rests so much longer than it worked, at least
)
PACE_REST_MOST = 30.0  # and up to this where they feel it
PACE_SLOWED = 1.5  # requests may take so many times as long beside background work
PACE_JUDGED = 50  # requests of either kind, before what they felt counts
PACE_REST_MAX_S = 1.0

# ---- scrub -----------------------------------------------------------------------------------------
SCRUB_EVERY_S = 14 * 86400.0  # from the end of a pass over a drive to the next one
SCRUB_BYTES_PER_S = 16 * MIB  # of one drive; less while clients are served
SCRUB_CHUNK_BYTES = 4 * MIB  # verified in one go
SCRUB_PAGE_KEYS = 100
SCRUB_PAGE_PAUSE_S = 0.05  # after a page of rows, however few bytes it was
SCRUB_MARK_S = 5.0  # how often the progress is kept
SCRUB_TURN_S = 30.0
SCRUB_INTERVAL_S = 10.0
SCRUB_FOLLOW_S = 1.0  # how often `holdfast heal scrub` asks how far it is,
SCRUB_PATIENCE_S = 120.0  # and for how long nothing more may be read before it gives up
SMART_INTERVAL_S = 3600.0  # how often drives are asked what they expect of themselves

# ---- what buckets hold ------------------------------------------------------------------------------
TALLIES_ASKED = 1000  # buckets in one question
USAGE_ASK_S = 1.0  # how long drives may take to tell
USAGE_REFRESH_S = 10.0  # how often the total is asked, and drives are looked at that have to count
QUOTA_MEMORY_S = 2.0  # how long a node goes by what it heard of a bucket with a quota
QUOTA_SETTLE_S = 0.1  # until drives know what was deleted: a node asks again before it refuses
RECOUNT_EVERY_S = 14 * 86400.0  # every drive proves its tallies so often
RECOUNT_PAGE_KEYS = 250
RECOUNT_DEADLINE_S = 5.0
RECOUNT_TURN_S = 30.0

# ---- access logs of buckets ------------------------------------------------------------------------
ACCESS_LOG_AGE_S = 300.0  # lines become an object after so long,
ACCESS_LOG_OBJECT_BYTES = 4 * MIB  # or when they are so many
ACCESS_LOG_WAITING_BYTES = 16 * MIB  # at a node; what comes beyond is dropped
ACCESS_LOG_LOOK_S = 10.0
ACCESS_LOG_WRITE_S = 10.0
ACCESS_LOG_LAST_S = 2.0  # for what waits when the node stops

# ---- master keys in a Vault ------------------------------------------------------------------------
TRANSIT_KEY_S = 300.0  # a process wraps object keys with one data key for this long
TRANSIT_KEYS = 10_000  # data keys that a node remembers: a month of five minutes
TRANSIT_ANSWER_S = 3.0
TRANSIT_REST_S = 5.0  # after a timeout, before Vault is asked again
TRANSIT_ANSWER_BYTES = 64 * KIB
TRANSIT_AT_ONCE = 8
TRANSIT_REDIRECTS = 3
VAULT_TOKEN_READ_S = 1.0  # between two reads of the token file, which find a replaced token
VAULT_TOKEN_CHECK_S = 10.0  # at most, between two lookups of the token
VAULT_TOKEN_WARN_LEAST_S = 600.0  # bounds on how long before its expiry a token is reported
VAULT_TOKEN_WARN_MOST_S = 7 * 86_400.0
REWRAP_STEP_S = 1.0  # one request of a rewrap takes no new work after this
REWRAP_AT_ONCE = 16
REWRAP_FAILURES = 100  # a step ends early after this many, which bounds its response

# ---- the audit log ---------------------------------------------------------------------------------
AUDIT_LINE_BYTES = 7680  # with its syslog header a line fits rsyslog's default maximum of 8096
AUDIT_PATH_CHARACTERS = 3200  # a bucket name and the longest key, fully percent-encoded
AUDIT_FIELD_CHARACTERS = 1024  # of every other text in a line
AUDIT_SYNC_S = 0.2  # lines are synced together after so long
AUDIT_WAITING_BYTES = 8 * MIB  # in memory, while the disk takes none
AUDIT_OUTBOX_BYTES = 256 * MIB  # on disk, while syslog or the webhook takes none
AUDIT_BATCH_BYTES = 1 * MIB  # that are sent together
AUDIT_SEND_S = 30.0
AUDIT_REST_S = 0.5  # after a look; each failure doubles it,
AUDIT_REST_MOST_S = 60.0  # up to this
AUDIT_LAST_S = 2.0  # for what waits when the node stops

# ---- commits -------------------------------------------------------------------------------------
COMMIT_REPEATS_S = (0.1, 0.2, 0.4)  # pauses before a commit whose answer was lost is sent again
COMMIT_ANSWERS_S = 5.0  # lost ones are asked for again no longer than this
COMMIT_ATTEMPTS = 5  # new epochs for one request, each only after the one before was proved dead
EPOCHS_KEPT = 8192  # keys that were written last, whose highest epochs a node remembers
EPOCHS_GUESS_SHARE = 0.75  # a guessed base must have been right so often lately to be tried
FINISH_PATIENCE_S = 2.0  # how long late votes are waited for before "decided" names who missed it
UNLOCK_PATIENCE_S = 0.05  # how long the unlock waits for late votes to travel with "decided"
LOCK_ATTEMPT_S = 1.0
LOCK_LATE_S = 0.25  # once one lock server refused: what the others get to say more
DECIDED_GATHER_S = 0.02  # how long a member gathers "decided" flags before it tells its drives
DECIDED_RIDE_S = 0.03  # how long they then wait for a verb to travel with
DECIDED_GATHER = 256

# ---- locks ---------------------------------------------------------------------------------------
LOCK_LEASE_S = 9.0
LOCK_REFRESH_S = 3.0
LOCK_TICK_S = 0.1
LOCK_TABLE_ENTRIES = 200_000
LOCK_WAITERS_PER_KEY = 256

# ---- identity ------------------------------------------------------------------------------------
IDENTITY_REFRESH_S = 1.5  # how often a node reads the directory though nobody told of a change
IDENTITY_READ_SPACING_S = (
    0.1  # between two reads, so that unknown keys cannot cause a storm of them
)
IDENTITY_CATCH_UP_S = 3.0  # what a node that is told of a change takes to apply it, at the most
IDENTITY_COPY_S = 3.0  # reading or writing a drive's own copy of them
IDENTITY_QUORUM_FIRST_S = (
    2.0  # at its start a node waits so long for a quorum before its own copy counts
)
SESSIONS_REMEMBERED = 1024  # opened tokens of temporary credentials; the others are opened again
MFA_FAILURES = 5  # wrong codes in a row, after which an MFA device is asked ...
MFA_PAUSE_S = 300.0  # ... once in this time, by each node: six digits could be guessed else
MFA_REMEMBERED = 10_000  # devices whose wrong codes a node counts
QUERY_BODY_BYTES = 256 * KIB  # a request of the IAM and STS APIs; a policy may be percent-encoded
QUERY_PARAMETERS = 2000
SIMULATED_REQUESTS = 500  # decisions of one simulation
OPENID_KEYS_S = 3600.0  # for how long an issuer's keys are used before they are read again
OPENID_KEYS_SPACING_S = 10.0  # between two readings for unknown keys
OPENID_DOCUMENT_BYTES = 256 * KIB
OPENID_ISSUERS = 1000  # whose keys are kept
OPENID_SKEW_S = 60.0  # by how much an issuer's clock may be ahead
OPENID_LOGIN_S = 600.0  # from the login page to the answer of the issuer
OPENID_CLAIM_CHARS = 512  # of one value of a claim; a token with a longer one is refused
OPENID_CLAIM_VALUES = 500  # of one claim, such as groups; a token with more is refused
OPENID_TAGS = 50  # of a session, that a token may give it
KEY_USE_NOTED_S = 60  # a node notes the use of an access key so often at the most,
KEY_USE_PAUSE_S = 60.0  # looks so often whether the cluster should know of one,
KEY_USE_GRAIN_S = 900  # and tells of a key again after so long
IDENTITY_DOCUMENT_BYTES = 8 * MIB  # users, keys and policies together, sealed

# ---- console and admin API -----------------------------------------------------------------------
CONSOLE_ANSWER_S = (
    0.8  # what a page waits for identities before it says that they are not known now
)
CONSOLE_LOAD_S = 30.0  # after the start, where nobody asked for a page before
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
LINK_S = 7 * 86_400  # the longest life of a signed URL

# ---- start-up ------------------------------------------------------------------------------------
MAX_VOLUMES = 4096
MAX_ADMIN_ANSWER_BYTES = 64 * MIB  # what a command reads of one answer
MAX_CONFIG_BYTES = 1 * MIB  # the configuration file, and each file that a _FILE name points to
MAX_FORMAT_BYTES = 4 * MIB  # format.json of MAX_VOLUMES drives is a quarter of it
MIN_MEMORY_BYTES = 256 * MIB
MIN_USER_CHARACTERS = 3
MIN_PASSWORD_CHARACTERS = 8
MIN_CLUSTER_SECRET_CHARACTERS = 16
FORMING_ASK_S = 3.0  # one question to one drive of one node
FORMING_RETRY_S = 0.5
POOLS_STEP_S = 0.5  # how often a node looks whether a change of pools can go on
CERTIFICATE_LOOK_S = 30.0  # how often a node looks whether its certificate was renewed
FILES_ANSWER_S = 5.0  # for small files that are read while the node serves
REVISION_LOOK_S = 0.2  # how often a node looks whether a peer knows a newer shape of the cluster
HANDSHAKE_ASK_S = 1.0
HANDSHAKE_INTERVAL_S = 5.0  # how often a node compares itself with its peers
DRAIN_S = 7.0  # what in-flight requests get at SIGTERM
LAST_WORDS_S = 0.5  # for unlocks that were just sent, when the node stops
DRIVES_END_S = (
    2.5  # for the processes of the drives to write out what they have, when the node stops
)
CHILD_LOOK_S = 0.02
WORKER_TICK_S = 0.1  # how often a node with workers tells them what it heard,
WORKER_REPORT_S = 0.5  # and they what they did
WORKER_SILENT_S = (
    5.0  # a worker, or a node's own process, that says nothing for so long is given up
)
WORKER_AGAIN_S = 0.1  # before another worker takes the place of one that ended,
WORKER_AGAIN_MOST_S = 10.0  # and while they keep ending
WORKER_BEGIN_S = 10.0  # what a new worker may take until it can serve
WORKER_TOOK = 256  # requests whose times a report has
RELAY_S = 60.0  # for what the node's own process answers in a worker's place
CREW_MESSAGES_BYTES = 64 * MIB  # between a node's own process and a worker, not taken yet
STOP_S = 9.5  # after SIGTERM the process ends, whatever hangs: what is left is as safe as after a power-off
NODE_LOOK_S = 0.5  # how often `holdfast node restart` asks how far a node is,
NODE_RETURN_S = 600.0  # and how long it waits for each of its steps
NODE_STOP_S = 15.0  # the same of `holdfast node stop`
REPAIR_SEEN_S = 5.0  # after so long a node has heard what all drives have to repair
FORMING_REPORT_S = 5.0  # how often a waiting node says what it waits for

# ---- observation -----------------------------------------------------------------------------------
METRIC_CHILDREN = 2048  # time series of one family; labels beyond it are gathered as "other"
LOG_VALUE_CHARACTERS = 4096  # a longer text in a log line is cut
RECENT_LOG_LINES = 5000  # that a node remembers for who asks it,
RECENT_LOG_BYTES = 2 * MIB  # and no more than this
RECENT_REQUESTS = 2000
HISTORY_FINE_S, HISTORY_MINUTES = 10, 30  # steps of a node's history, and how far these go back;
HISTORY_COARSE_S, HISTORY_HOURS = 120, 12  # the same of the coarser ones
HISTORY_ASK_S = 1.5  # what a chart waits for the other nodes' parts
ALERT_LOOK_S = 15.0  # how often a node judges the rules of its alerts
RECENT_BUCKET_CHARACTERS = 63  # of a wrong bucket name, which may be as long as a URL
FOLLOW_INTERVAL_S = 1.0  # how often `holdfast logs --follow` asks for news,
FOLLOW_MOST_S = 3600.0  # and for how long
DEV_READY_S = 300.0  # `holdfast dev`: until every node takes writes
DEV_STOP_S = 10.0  # then SIGKILL
DEV_HELD_S = (
    120.0  # a node killed by `holdfast chaos` stays away no longer, also when that has died
)
