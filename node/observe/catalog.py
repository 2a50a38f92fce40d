"""The names, labels and buckets of everything a node counts; node.observe.metrics fills them."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.observe.cascade import PATTERNS
from node.observe.deliveries import Deliveries
from node.observe.families import Counters, Gauges, Histograms

# Seconds. All resolve 2, 3, 5 and 10: the bounds of checks, attempts and reads.
CALL_BOUNDS_S = (
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 3.0, 5.0, 10.0,
)  # fmt: skip
REQUEST_BOUNDS_S = (*CALL_BOUNDS_S[1:], 30.0, 60.0, 300.0)
CHECK_BOUNDS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 1.5, 2.0, 2.5, 3.0, 5.0, 10.0)
READ_BOUNDS_S = (
    0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 3.0, 5.0, 7.5, 10.0, 15.0,
)  # fmt: skip
MARGIN_BOUNDS = (0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 12.0, 16.0)

CONFIG_READS = ("iam", "config")
RESOLVE_DIRECTIONS = ("forward", "back", "superseded")
SCRUB_REASONS = ("row", "inline", "rotten", "missing")
EXPIRED = ("current", "noncurrent", "marker", "upload")
S3_CLASSES = ("read", "write", "list", "upload", "download")
VAULT_FAILURES = ("unavailable", "denied", "withdrawn")
LOCK_CLASSES = ("iam", "config", "object", "bucket")


class Catalog:
    """Each family of a node as an attribute, registered once on `registry`."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.registry = registry
        self._specified()
        self._calls()
        self._peers()
        self._drives()
        self._locks()
        self._data()
        self._whole()
        self._vault()

    def _specified(self) -> None:
        r = self.registry
        self.disk_checks = Histograms(
            r,
            "rustfs_disk_state_check_duration_seconds",
            "Drive state checks; one without an answer counts with its bound of 3 s.",
            CHECK_BOUNDS_S,
        )
        self.disk_check_timeouts = Counters(
            r,
            "rustfs_disk_state_check_timeouts",
            "Due drive state checks that found no answer in time, refused ones included.",
            ["set"],
        )
        self.config_reads = Histograms(
            r,
            "rustfs_config_read_duration_seconds",
            "Reads of identities (iam) and configuration (config), retries included.",
            READ_BOUNDS_S,
            ["operation"],
        )
        self.config_lock_retries = Counters(
            r,
            "rustfs_config_lock_retries",
            "Lock attempts that were repeated, by class of resource.",
            ["operation"],
        )
        self.config_lock_timeouts = Counters(
            r,
            "rustfs_config_lock_timeouts",
            "Locks that were not had after all retries, by class of resource.",
            ["operation"],
        )
        self.config_read_timeouts = Counters(
            r,
            "rustfs_config_read_timeouts",
            "Reads of identities or configuration that reached their bound of 10 s in all.",
            ["operation"],
        )
        for operation in CONFIG_READS:
            self.config_reads.cell(operation)
            self.config_read_timeouts.cell(operation)
        for lock_class in LOCK_CLASSES:
            self.config_lock_retries.cell(lock_class)
            self.config_lock_timeouts.cell(lock_class)

    def _calls(self) -> None:
        r = self.registry
        self.guard_outcomes = Counters(
            r,
            "holdfast_guard_outcomes",
            "Guarded calls by path (s3, peer, drive, job, admin), name and outcome.",
            ["path", "name", "outcome"],
        )
        self.guard_seconds = Histograms(
            r,
            "holdfast_guard_duration_seconds",
            "Guarded calls that were let through, by path and name.",
            CALL_BOUNDS_S,
            ["path", "name"],
        )
        self.requests = Counters(
            r, "holdfast_requests", "Answered S3 requests.", ["operation", "status"]
        )
        self.request_seconds = Histograms(
            r,
            "holdfast_request_duration_seconds",
            "S3 requests from their header to the last byte of the answer.",
            REQUEST_BOUNDS_S,
            ["operation"],
        )
        self.first_byte_seconds = Histograms(
            r,
            "holdfast_request_first_byte_seconds",
            "S3 requests from their header to the first byte of the answer.",
            REQUEST_BOUNDS_S,
            ["operation"],
        )
        self.received_bytes = Counters(
            r, "holdfast_received_bytes", "Bytes of bodies that clients of S3 sent."
        )
        self.sent_bytes = Counters(
            r, "holdfast_sent_bytes", "Bytes of bodies that clients of S3 were sent."
        )
        self.requests_in_flight = Gauges(
            r, "holdfast_requests_in_flight", "S3 requests under way.", ["operation"]
        )
        self.admissions = Gauges(
            r,
            "holdfast_admission_requests",
            "S3 requests by class of work that have a permit (running) or wait in the queue (waiting).",
            ["class", "state"],
        )
        self.refusals = Counters(
            r,
            "holdfast_admission_refused",
            "S3 requests that found no place among their class and were rejected with 503 SlowDown.",
            ["class"],
        )
        for traffic in S3_CLASSES:
            self.refusals.cell(traffic)
            for state in ("running", "waiting"):
                self.admissions.cell(traffic, state)
        self.sheds = Counters(
            r, "holdfast_shed", "Work refused since a bound was reached.", ["what"]
        )
        self.sheds.cell("s3")

    def _peers(self) -> None:
        r = self.registry
        self.breaker_states = Gauges(
            r,
            "holdfast_breaker_state",
            "Circuit breaker to a peer: 0 closed, 1 half-open, 2 open.",
            ["peer", "class"],
        )
        self.breaker_transitions = Counters(
            r,
            "holdfast_breaker_transitions",
            "Changes of a breaker's state, by the new state.",
            ["peer", "class", "state"],
        )
        self.peers_up = Gauges(
            r, "holdfast_peer_up", "1: the peer's heartbeats arrive; 0: it is dead.", ["peer"]
        )
        self.peer_losses = Counters(
            r, "holdfast_peer_lost", "Times the peer was taken for dead.", ["peer"]
        )
        self.peer_suspicion = Gauges(
            r, "holdfast_peer_suspicion", "How overdue the peer's heartbeat is.", ["peer"]
        )
        self.peer_incarnation = Gauges(
            r, "holdfast_peer_incarnation", "The peer's process, by its start.", ["peer"]
        )
        self.heartbeat_seconds = Histograms(
            r,
            "holdfast_heartbeat_rtt_seconds",
            "Round trips of heartbeats.",
            CALL_BOUNDS_S,
            ["peer"],
        )

    def _drives(self) -> None:
        r = self.registry
        self.drive_states = Gauges(
            r,
            "holdfast_drive_state",
            "0 online, 1 starting, 2 unformatted, 3 foreign, 4 wrong, 5 corrupt, 6 condemned,"
            " 7 hung, 8 offline.",
            ["drive"],
        )
        self.drive_seconds = Histograms(
            r,
            "holdfast_drive_operation_duration_seconds",
            "Drive verbs, a sample of the small ones.",
            CALL_BOUNDS_S,
            ["drive", "operation"],
        )
        self.drive_total_bytes = Gauges(
            r, "holdfast_drive_total_bytes", "Size of the drive's file system.", ["drive"]
        )
        self.drive_free_bytes = Gauges(
            r, "holdfast_drive_free_bytes", "Free bytes of the drive's file system.", ["drive"]
        )
        self.drive_reserve_bytes = Gauges(
            r,
            "holdfast_drive_reserve_bytes",
            "What new data leaves free on the drive, for deletes and repair.",
            ["drive"],
        )
        self.drive_sync_seconds = Histograms(
            r,
            "holdfast_drive_sync_duration_seconds",
            "Syncs of the drive's catalog, as its state checks meet them.",
            CALL_BOUNDS_S,
            ["drive"],
        )

    def _locks(self) -> None:
        r = self.registry
        self.lock_seconds = Histograms(
            r,
            "holdfast_lock_wait_seconds",
            "Locks that were won, from asking to holding.",
            CALL_BOUNDS_S,
            ["class"],
        )
        self.locks_lost = Counters(
            r, "holdfast_locks_lost", "Leases that were lost while held.", ["class"]
        )
        self.locks_held_now = Gauges(
            r,
            "holdfast_locks_held",
            "Locks this node's lock server has granted or has a queue for.",
        )
        self.locks_broken_now = Counters(
            r,
            "holdfast_locks_broken",
            "Locks that this lock server took from a holder that was silent, gone or late, or by force.",
        )
        for lock_class in LOCK_CLASSES:
            self.locks_lost.cell(lock_class)

    def _data(self) -> None:
        r = self.registry
        self.set_online = Gauges(
            r, "holdfast_set_drives_online", "Drives of the erasure set in reach.", ["set"]
        )
        self.set_read_tolerance = Gauges(
            r,
            "holdfast_set_read_tolerance",
            "Drives the set can lose and still be read; below 0: reads fail.",
            ["set"],
        )
        self.set_write_tolerance = Gauges(
            r,
            "holdfast_set_write_tolerance",
            "Drives the set can lose and still be written; below 0: writes are refused.",
            ["set"],
        )
        self.margins = Histograms(
            r,
            "holdfast_stripe_margin",
            "Shards beyond the needed k that an acknowledged write had.",
            MARGIN_BOUNDS,
            ["set"],
        )
        self.thin_writes = Counters(
            r,
            "holdfast_thin_writes",
            "Writes acknowledged with too few spare shards to lose a node (on a single node: a drive).",
            ["set"],
        )
        self.repair_depth = Gauges(
            r, "holdfast_repair_queue_depth", "Entries of the durable repair queue."
        )
        self.repair_oldest = Gauges(
            r, "holdfast_repair_oldest_seconds", "Age of the oldest entry of the repair queue."
        )
        self.repairs = Counters(
            r, "holdfast_repaired_shards", "Shards brought to drives that lacked them."
        )
        self.censuses_failed = Counters(
            r, "holdfast_census_failures", "Repairs whose census still found shards missing."
        )
        self.undecided_writes = Gauges(
            r, "holdfast_undecided_writes", "Writes whose outcome nobody has resolved yet."
        )
        self.undecided_oldest = Gauges(
            r, "holdfast_undecided_oldest_seconds", "Age of the oldest in-doubt write."
        )
        self.settlements = Counters(
            r,
            "holdfast_settled_writes",
            "In-doubt writes that the job resolved: forward (completed), back (proved dead), superseded.",
            ["direction"],
        )
        for direction in RESOLVE_DIRECTIONS:
            self.settlements.cell(direction)
        self.settle_failures = Counters(
            r, "holdfast_settle_failures", "In-doubt writes that could not be resolved when tried."
        )
        self.recommits = Counters(
            r,
            "holdfast_recommitted_versions",
            "Versions below a drive's floor that repair wrote anew.",
        )
        self.tombstone_rows = Gauges(
            r, "holdfast_tombstones", "Tombstones on the drive of this node that has the most."
        )
        self.collections = Counters(
            r, "holdfast_collected_tombstones", "Tombstones this node let all drives let go."
        )
        self.collect_lacks = Counters(
            r,
            "holdfast_collect_lacking",
            "Tombstones that could not go since a drive lacked them.",
        )
        self.answer_times = Gauges(
            r,
            "holdfast_answer_seconds",
            "What half of a node's newest answers took at the most, by class of work.",
            ["peer", "class"],
        )
        self.late_bounds = Gauges(
            r,
            "holdfast_late_after_seconds",
            "When an answer counts as late, by what others take: others are asked, or it is done without.",
            ["class"],
        )
        self.slow_peers = Gauges(
            r, "holdfast_peer_slow", "1: others are preferred to this node, it is slow.", ["peer"]
        )
        self.hedges = Counters(
            r, "holdfast_hedges", "Second questions sent since the first was late.", ["class"]
        )
        self.hedges.cell("lookup")
        self.stragglers = Counters(
            r, "holdfast_stragglers", "Parts of a call that were not waited for.", ["class"]
        )
        self.replaced_shards = Counters(
            r,
            "holdfast_replaced_shards",
            "Shards replaced by others while an object was read.",
            ["reason"],
        )
        self.rotten_blocks = Counters(
            r,
            "holdfast_rotten_blocks",
            "Blocks whose checksum was wrong, by the drive or node that holds them.",
            ["drive"],
        )
        self.corrupt_reads = Counters(
            r,
            "holdfast_corrupt_reads",
            "Reads that failed because the object's data or key is corrupt and cannot be reconstructed.",
        )
        self.corrupt_reads.cell()
        self.scrub_bytes = Counters(
            r, "holdfast_scrubbed_bytes", "Bytes that the scrub verified.", ["drive"]
        )
        self.scrub_finds = Counters(
            r,
            "holdfast_scrub_faults",
            "What the scrub found and queued for repair: row, inline, rotten (file), missing (file).",
            ["reason"],
        )
        for reason in SCRUB_REASONS:
            self.scrub_finds.cell(reason)
        self.expirations = Counters(
            r,
            "holdfast_lifecycle_expired",
            "What lifecycle rules deleted: current or noncurrent versions, a delete marker, an upload.",
            ["what"],
        )
        for what in EXPIRED:
            self.expirations.cell(what)
        self.inventories = Counters(
            r, "holdfast_inventories_delivered", "Inventory reports that were delivered whole."
        )
        self.inventories.cell()
        self.webhooks = Deliveries(r, "events", "Events of buckets for webhooks")
        self.replication = Deliveries(r, "replication", "Versions for other endpoints")
        self.objects_held = Gauges(
            r,
            "holdfast_objects",
            "Objects of all buckets, older versions included, in the cluster.",
        )
        self.bytes_held = Gauges(
            r, "holdfast_object_bytes", "Their bytes, as clients count them: without parity."
        )
        self.mended_tallies = Counters(
            r,
            "holdfast_tallies_mended",
            "Buckets whose counts a drive of this node found wrong when it counted anew.",
        )
        self.dropped_lines = Counters(
            r,
            "holdfast_access_log_lines_dropped",
            "Lines of access logs that found no room while their bucket took nothing.",
        )
        self.audit_lines_dropped = Counters(
            r,
            "holdfast_audit_lines_dropped",
            "Requests that were answered without a line in the audit log, which had no room.",
        )
        self.audit_bytes = Gauges(
            r,
            "holdfast_audit_waiting_bytes",
            "Lines of the audit log that wait for syslog or the webhook.",
        )
        self.scrubbed_at = Gauges(
            r,
            "holdfast_scrub_last_pass_timestamp_seconds",
            "When the last full scrub of the drive ended (or the drive was taken in).",
            ["drive"],
        )

    def _vault(self) -> None:
        r = self.registry
        self.vault_unavailable = Gauges(
            r,
            "holdfast_vault_unavailable",
            "1 while Vault is sealed or unreachable, or rejects this node's token.",
        )
        self.vault_token_expiring = Gauges(
            r,
            "holdfast_vault_token_expiring",
            "1 while this node's Vault token expires soon and cannot be renewed.",
        )
        self.vault_token_expiry = Gauges(
            r,
            "holdfast_vault_token_expiry_timestamp_seconds",
            "When this node's Vault token expires unless it is renewed; 0 if never or unknown.",
        )
        self.vault_failures = Counters(
            r,
            "holdfast_vault_failures",
            "Failed key requests: Vault was unavailable, it denied the key, or the key version is withdrawn.",
            ["reason"],
        )
        for reason in VAULT_FAILURES:
            self.vault_failures.cell(reason)

    def _whole(self) -> None:
        r = self.registry
        self.identity_versions = Gauges(
            r, "holdfast_identity_version", "Version of the identities this node applies."
        )
        self.identity_lags = Gauges(
            r, "holdfast_identity_lag_seconds", "Since when a newer version is known and not had."
        )
        self.cascades = Counters(
            r, "holdfast_cascades", "Recognised cascading failures.", ["pattern"]
        )
        for pattern in PATTERNS:
            self.cascades.cell(pattern.name)
        self.certificate_ends = Gauges(
            r,
            "holdfast_certificate_not_after_timestamp_seconds",
            "When this node's TLS certificate ends; absent without TLS.",
            [],
        )
        self.memory_limit = Gauges(
            r, "holdfast_memory_limit_bytes", "What the node may take (HOLDFAST_MEMORY_LIMIT)."
        )
        self.workers = Gauges(r, "holdfast_workers", "Processes of this node that serve clients.")
        self.workers_ended = Counters(
            r, "holdfast_workers_ended", "Workers that ended by themselves and were replaced."
        )
        self.builds = Gauges(r, "holdfast_build_info", "What runs here.", ["version", "codec"])
