"""Timeouts, concurrency limits and retries for each peer method, drive operation, S3 operation and admin request.

`retries` excludes the first attempt. `validate_policy_tables` checks the tables at startup.
The numbers follow from the guarantees in docs/design/failure-model.md.
"""

from __future__ import annotations

import typing
from collections.abc import Iterable, Mapping
from dataclasses import KW_ONLY, dataclass

from node.base import limits
from node.base.protocol import drive_ops

HOUR_S = 3600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class CallPolicy:
    """Limits for a call to a peer or drive. The guard makes one attempt; the caller decides whether to retry.

    `attempt_s` is the timeout while the cluster is not saturated. Calls beyond `max_running`, which for drive
    operations is per drive, are rejected.
    """

    attempt_s: float
    max_running: int


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Limits for work that the guard may retry. `attempt_s` limits one attempt and `total_s` all of them."""

    attempt_s: float
    total_s: float
    _: KW_ONLY
    retries: int = 0
    backoff_s: tuple[float, ...] = ()
    max_running: int = 1
    max_waiting: int = 0
    idempotent: bool = True
    waits_for_quorum: bool = False  # both timeouts grow while the whole cluster is slow


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionClass:
    """Admission limits for one class of S3 requests: memory share, concurrency, queue length and maximum wait."""

    share: float
    max_running: int
    waiting: int
    wait_s: float = limits.ADMISSION_WAIT_S


_QUEUE = limits.PEER_QUEUE_FRAMES

# ---- peer calls, by node.cluster.rpc.methods.RpcMethod name, and byte streams ----
PEER_METHODS: dict[str, CallPolicy] = {
    "HELLO": CallPolicy(attempt_s=2.0, max_running=128),
    "HEARTBEAT": CallPolicy(attempt_s=1.0, max_running=64),
    "PREPARE": CallPolicy(attempt_s=3.0, max_running=_QUEUE),
    "COMMIT": CallPolicy(attempt_s=3.0, max_running=_QUEUE),
    "FINISH": CallPolicy(attempt_s=3.0, max_running=_QUEUE),
    "DRIVE_OPS": CallPolicy(attempt_s=3.0, max_running=_QUEUE),
    "LOCK": CallPolicy(attempt_s=1.0, max_running=_QUEUE),
    "IDENTITY": CallPolicy(attempt_s=3.0, max_running=512),
    "INFO": CallPolicy(attempt_s=2.0, max_running=512),
    "FORMING": CallPolicy(attempt_s=3.0, max_running=128),
    "LAYOUT": CallPolicy(attempt_s=6.0, max_running=128),
    "ADMIN": CallPolicy(attempt_s=2.0, max_running=128),
    "BUCKET": CallPolicy(attempt_s=2.0, max_running=512),
    "JOB": CallPolicy(attempt_s=10.0, max_running=4096),
    "EVENTS": CallPolicy(attempt_s=3.0, max_running=1024),  # a poll waits for the next event
    # For byte streams, the timeout applies to time without progress.
    "upload": CallPolicy(attempt_s=3.0, max_running=2048),
    "download": CallPolicy(attempt_s=3.0, max_running=4096),
}

# ---- drive operations ----
_DQ = limits.DRIVE_QUEUE_CALLS
DRIVE_OPERATIONS: dict[str, CallPolicy] = {
    "Read": CallPolicy(attempt_s=2.0, max_running=_DQ),
    "Fence": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "Commit": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "CommitCopy": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "Decided": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "Discard": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "Repair": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "Tombstones": CallPolicy(attempt_s=3.0, max_running=1024),
    "CheckTombstoneAges": CallPolicy(attempt_s=3.0, max_running=1024),
    "PurgeTombstones": CallPolicy(attempt_s=3.0, max_running=1024),
    "Scrub": CallPolicy(attempt_s=5.0, max_running=64),
    "ScrubMark": CallPolicy(attempt_s=3.0, max_running=64),
    "Tallies": CallPolicy(attempt_s=3.0, max_running=1024),
    "ReadKeyChecksum": CallPolicy(attempt_s=3.0, max_running=1024),
    "Recount": CallPolicy(attempt_s=5.0, max_running=16),
    "ShardScan": CallPolicy(attempt_s=10.0, max_running=64),
    "BucketFence": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "ScanBuckets": CallPolicy(attempt_s=3.0, max_running=1024),
    "Adopt": CallPolicy(attempt_s=3.0, max_running=64),
    "ReadRepairPage": CallPolicy(attempt_s=3.0, max_running=1024),
    "LoadRebuildCheckpoint": CallPolicy(attempt_s=3.0, max_running=64),
    "SaveRebuildCheckpoint": CallPolicy(attempt_s=3.0, max_running=64),
    "Promise": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "Scan": CallPolicy(attempt_s=3.0, max_running=1024),
    "Entries": CallPolicy(attempt_s=3.0, max_running=1024),
    "Pending": CallPolicy(attempt_s=3.0, max_running=1024),
    "Repaired": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "MarkAllRepaired": CallPolicy(attempt_s=3.0, max_running=1024),
    "ReadBacklog": CallPolicy(attempt_s=3.0, max_running=1024),
    "ListRepairs": CallPolicy(attempt_s=3.0, max_running=1024),
    "SweepRepairs": CallPolicy(attempt_s=3.0, max_running=1024),
    "ReadEntries": CallPolicy(attempt_s=3.0, max_running=1024),
    "ScanCheckpoint": CallPolicy(attempt_s=3.0, max_running=64),
    "Enqueue": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "StageOpen": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "StageWrite": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "StageSync": CallPolicy(attempt_s=5.0, max_running=_DQ),
    "StageLink": CallPolicy(attempt_s=5.0, max_running=_DQ),
    "LinkCheck": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "StageDrop": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "ShardKeep": CallPolicy(attempt_s=3.0, max_running=_DQ),
    "ShardRead": CallPolicy(attempt_s=2.0, max_running=_DQ),
    "ShardCheck": CallPolicy(attempt_s=10.0, max_running=64),
    "Check": CallPolicy(attempt_s=3.0, max_running=16),
    "FormatRead": CallPolicy(attempt_s=3.0, max_running=16),
    "FormatWrite": CallPolicy(attempt_s=5.0, max_running=16),
    "VotesRead": CallPolicy(attempt_s=3.0, max_running=16),
    "VotesWrite": CallPolicy(attempt_s=5.0, max_running=16),
    "Filled": CallPolicy(attempt_s=3.0, max_running=64),
    "IdentityRead": CallPolicy(attempt_s=3.0, max_running=16),
    "Remember": CallPolicy(attempt_s=3.0, max_running=64),
    "Believe": CallPolicy(attempt_s=5.0, max_running=16),
    "ListUnverified": CallPolicy(attempt_s=10.0, max_running=16),
    "DeleteVerified": CallPolicy(attempt_s=5.0, max_running=16),
    "ResetContents": CallPolicy(attempt_s=5.0, max_running=16),
    "Retire": CallPolicy(attempt_s=5.0, max_running=16),
    "IdentityLogList": CallPolicy(attempt_s=3.0, max_running=16),
    "IdentityLogRead": CallPolicy(attempt_s=3.0, max_running=16),
    "IdentityLogWrite": CallPolicy(attempt_s=5.0, max_running=16),
    "IdentityLogDelete": CallPolicy(attempt_s=5.0, max_running=16),
    "IdentityWrite": CallPolicy(attempt_s=5.0, max_running=16),
    "EnableSegments": CallPolicy(attempt_s=5.0, max_running=16),
    "Several": CallPolicy(attempt_s=3.0, max_running=_DQ),
}

# ---- S3 operations, in seconds. Bodies have a progress timeout, so their limit is only a backstop.
DAY_S = 24 * HOUR_S
S3_OPERATIONS: dict[str, float] = {
    "ListBuckets": 15.0,
    "CreateBucket": 20.0,
    "HeadBucket": 15.0,
    "DeleteBucket": 30.0,
    "GetBucketLocation": 15.0,
    "PutObject": DAY_S,
    "PostObject": DAY_S,
    "GetObject": DAY_S,
    "HeadObject": 15.0,
    "DeleteObject": 15.0,
    "DeleteObjects": 60.0,
    "CopyObject": DAY_S,
    "ListObjects": 20.0,
    "ListObjectsV2": 20.0,
    "GetObjectAttributes": 15.0,
    "CreateMultipartUpload": 15.0,
    "UploadPart": DAY_S,
    "UploadPartCopy": DAY_S,
    "CompleteMultipartUpload": 60.0,
    "AbortMultipartUpload": 30.0,
    "ListMultipartUploads": 20.0,
    "ListParts": 20.0,
    "DEFAULT": 15.0,
}

# ---- S3 admission, by request class (node.api.s3.admission) ----
S3_LANES: dict[str, AdmissionClass] = {
    "read": AdmissionClass(share=0.06, max_running=256, waiting=256),
    "write": AdmissionClass(share=0.18, max_running=128, waiting=256),
    "list": AdmissionClass(share=0.08, max_running=32, waiting=64),
    "upload": AdmissionClass(
        share=0.19,
        max_running=limits.UPLOAD_CONCURRENCY,
        waiting=128,
        wait_s=limits.TRANSFER_WAIT_S,
    ),
    "download": AdmissionClass(
        share=0.49, max_running=256, waiting=256, wait_s=limits.TRANSFER_WAIT_S
    ),
}

# ---- calls to remote servers and reads of the identities: seconds per attempt and in total ----
BACKGROUND_CALLS: dict[str, RetryPolicy] = {
    # Each request ends after inactivity, so this is a backstop that allows for a low bandwidth limit.
    # node.services.replication.send_limits decides how many run.
    "replicate": RetryPolicy(90 * DAY_S, 90 * DAY_S, max_running=2048),
    "read_source": RetryPolicy(
        30.0, 200.0, retries=5, backoff_s=(0.5, 1.0, 2.0, 4.0, 8.0), max_running=64, max_waiting=256
    ),
    "ask_source": RetryPolicy(15.0, 15.0, max_running=64, max_waiting=256),
    "identity_refresh": RetryPolicy(
        3.0, 10.0, retries=2, backoff_s=(0.1, 0.2), max_running=4, waits_for_quorum=True
    ),
}

# ---- console and admin API requests, and the calls that they make ----
ADMIN: dict[str, RetryPolicy] = {
    "config_read": RetryPolicy(
        3.0,
        10.0,
        retries=2,
        backoff_s=(0.1, 0.2),
        max_running=64,
        max_waiting=256,
        waits_for_quorum=True,
    ),
    "change": RetryPolicy(
        10.0, 10.0, max_running=16, max_waiting=64, idempotent=False, waits_for_quorum=True
    ),
    "archive": RetryPolicy(
        10.0,
        10.0,
        max_running=1,
        max_waiting=limits.ARCHIVES_WAITING,
        idempotent=False,
        waits_for_quorum=True,
    ),
    "layout": RetryPolicy(
        limits.LAYOUT_REQUEST_TIMEOUT_S,
        limits.LAYOUT_REQUEST_TIMEOUT_S,
        max_running=4,
        max_waiting=16,
        idempotent=False,
    ),
    "replication_setup": RetryPolicy(
        limits.REPLICATION_SETUP_TIMEOUT_S,
        limits.REPLICATION_SETUP_TIMEOUT_S,
        max_running=4,
        max_waiting=16,
        idempotent=False,
    ),
    "standby": RetryPolicy(
        limits.STANDBY_REQUEST_TIMEOUT_S,
        limits.STANDBY_REQUEST_TIMEOUT_S,
        max_running=4,
        max_waiting=16,
        idempotent=False,
    ),
    "alert_test": RetryPolicy(60.0, 60.0, max_running=1, max_waiting=4, idempotent=False),
    # The first request builds the OpenAPI document, which takes seconds on a busy machine.
    "schema": RetryPolicy(20.0, 20.0, max_running=16, max_waiting=64),
    "census": RetryPolicy(60.0, 60.0, max_running=2, max_waiting=4),
    "query": RetryPolicy(
        15.0, 15.0, max_running=256, max_waiting=256, idempotent=False, waits_for_quorum=True
    ),
    # For each issuer. Logins that wait for one hold at most half of the console's DEFAULT permits.
    "issuer_keys": RetryPolicy(4.0, 4.0, max_running=8, max_waiting=24),
    # Logins that wait for the LDAP server leave some of the "login" permits to access keys.
    "ldap": RetryPolicy(12.0, 12.0, max_running=16, max_waiting=32, idempotent=False),
    "login": RetryPolicy(15.0, 15.0, max_running=64, max_waiting=64, idempotent=False),
    "transfer": RetryPolicy(DAY_S, DAY_S, max_running=16, max_waiting=16, idempotent=False),
    "DEFAULT": RetryPolicy(5.0, 5.0, max_running=64, max_waiting=64, idempotent=False),
}

STREAMS = frozenset({"upload", "download"})


def drive_operation_names() -> frozenset[str]:
    return frozenset(drive_ops.metric_label(op) for op in typing.get_args(drive_ops.DriveOp))


def validate_policy_tables(peer_methods: Iterable[str]) -> None:
    """Raises an AssertionError naming the row unless every table is complete and consistent.

    `peer_methods` are the names in node.cluster.rpc.methods.RpcMethod, which is in a higher layer.
    """
    _assert_table_complete("PEER_METHODS", PEER_METHODS, frozenset(peer_methods) | STREAMS)
    _assert_table_complete("DRIVE_OPERATIONS", DRIVE_OPERATIONS, drive_operation_names())
    for table, rows in {"BACKGROUND_CALLS": BACKGROUND_CALLS, "ADMIN": ADMIN}.items():
        for name, row in rows.items():
            _assert_policy_consistent(f"{table}[{name}]", row)
    assert sum(lane.share for lane in S3_LANES.values()) <= 1 + 1e-9, "S3_LANES: shares exceed 1"
    shortest_s = min(S3_OPERATIONS.values())
    for table, calls in (("PEER_METHODS", PEER_METHODS), ("DRIVE_OPERATIONS", DRIVE_OPERATIONS)):
        for name, call in calls.items():
            assert call.attempt_s > 0 and call.max_running > 0, f"{table}[{name}]: bounds"
            assert call.attempt_s < shortest_s, f"{table}[{name}]: outlives the request it serves"
    assert limits.SUSPECT_AFTER_S < limits.OFFLINE_AFTER_S < limits.HEARTBEAT_MAX_LAG_S


def _assert_table_complete(
    table: str, rows: Mapping[str, CallPolicy], required_names: frozenset[str]
) -> None:
    missing, unknown = required_names - rows.keys(), rows.keys() - required_names
    assert not missing and not unknown, (
        f"{table}: missing {sorted(missing)}, unknown {sorted(unknown)}"
    )


def _assert_policy_consistent(name: str, row: RetryPolicy) -> None:
    assert row.attempt_s > 0 and row.max_running > 0 and row.max_waiting >= 0, f"{name}: bounds"
    assert row.retries >= 0 and len(row.backoff_s) == row.retries, f"{name}: one backoff per retry"
    assert row.retries == 0 or row.idempotent, f"{name}: only an idempotent call is retried"
    needed_s = (1 + row.retries) * row.attempt_s + sum(row.backoff_s)
    assert needed_s <= row.total_s + 1e-9, f"{name}: attempts need {needed_s} s of {row.total_s} s"
