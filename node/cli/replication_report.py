"""Puts a bucket's replication status into words, and decides whether its copies are complete."""

from __future__ import annotations

from collections.abc import Iterator

from node.base.model.quantities import format_count, format_duration
from node.cli import responses


def _count_differences(row: responses.DestinationBacklog) -> int:
    return row.missing + row.unsent + row.failed + row.different + row.superseded


def is_copy_complete(status: responses.ReplicationStatus, *, since_s: float, content: bool) -> bool:
    """Returns whether every destination was compared since `since_s`, and lacks at most pending versions."""
    return (
        bool(status.destinations)
        and not status.migrating
        and all(
            ((row.content_verified_s if content else row.verified_s) or 0.0) >= since_s
            and not (row.problem or row.is_bucket_absent or _count_differences(row))
            for row in status.destinations
        )
    )


def describe_status(status: responses.ReplicationStatus, now_s: float) -> Iterator[str]:
    if not status.destinations:
        yield f"All replication rules of {status.bucket} are disabled, so nothing is copied."
    if status.is_standby:
        yield (
            f"This store is a standby, so it sends no copies of {status.bucket}. For the current state, "
            "run this command on the primary. What follows may be out of date."
        )
    for row in status.destinations:
        oldest = f", oldest {format_duration(row.oldest_s)}" if row.waiting else ""
        yield f"{row.name}: {format_count(row.waiting, 'version')} pending{oldest}"
        yield from (f"  {line}" for line in _describe_comparison(row, now_s))
    if status.problem:
        yield f"blocked: {status.problem}"
    if status.is_standby:  # it runs no comparisons, and refuses the remedies
        return
    scan = status.resync
    is_running = bool(scan.begun_s and not scan.finished_s)
    if scan.everything:
        state = "in progress" if is_running else "finished"
        state += " (sending, then comparing again)" if scan.checking else ""
        if not is_running and any(row.problem for row in status.destinations):
            state += " without a comparison"
        yield f"resync {state}: {scan.seen:,} versions scanned, {scan.lined_up:,} queued"
    elif is_running:
        yield f"comparison in progress: {scan.seen:,} versions scanned"
    if is_running and scan.blocked:
        yield f"  blocked: {scan.blocked}"
    if status.migrating:
        yield "The bucket is being migrated, and what is not copied yet is not counted. " + (
            "The resync repeats until the migration is finished."
            if scan.everything and is_running
            else f"To replicate the copies, run `holdfast replication resync {status.bucket}`."
        )
    elif not is_running:
        yield from dict.fromkeys(
            line for row in status.destinations for line in _list_remedies(status.bucket, row)
        )


def summarize_destination(
    status: responses.ReplicationStatus, row: responses.DestinationBacklog, now_s: float
) -> str:
    """Returns the state of one copy in a few words."""
    if status.is_standby:
        return "sent by the primary"
    if status.problem and row.waiting:
        return "BLOCKED"
    if row.is_bucket_absent or _count_differences(row):
        return "INCOMPLETE"
    if row.problem:
        return "cannot be verified"
    if row.waiting or status.migrating:
        return "copying"
    if not row.verified_s:
        return "never verified"
    return f"complete, verified {format_duration(max(now_s - row.verified_s, 0.0))} ago"


def _describe_comparison(row: responses.DestinationBacklog, now_s: float) -> Iterator[str]:
    def ago(time_s: float) -> str:
        return f"{format_duration(max(now_s - time_s, 0.0))} ago"

    if row.verified_s:
        verdict = "only pending ones are missing" if row.waiting else "nothing is missing"
        verdict = "the copy is INCOMPLETE" if _count_differences(row) else verdict
        found = format_count(row.present, "version")
        yield f"last verified {ago(row.verified_s)}: {found} found there, {verdict}"
    else:
        yield "never verified"
    if row.content_verified_s:
        yield f"bytes last compared {ago(row.content_verified_s)}"
    if row.problem:
        yield f"the last comparison failed: {row.problem}"
    if row.is_bucket_absent:
        yield "the bucket does not exist at the target"
    reason = f": {row.failure_reason}" if row.failure_reason else ""
    for count, meaning in (
        (row.missing, "missing at the target"),
        (row.failed, f"failed{reason}"),
        (row.unsent, "unsent: written before the rules applied"),
        (row.different, "different at the target"),
        (row.superseded, "superseded: the target has another current version of the key"),
        (row.expired, "expired by the target's lifecycle rules"),
        (row.excluded, "not covered by the rules (filters, SSE-C or SSE-KMS)"),
    ):
        if count:
            yield f"{count:,} {meaning}"
    if row.examples:
        yield "for example:" if len(row.examples) < _count_differences(row) else "they are:"
    for one in row.examples:
        detail = f" ({one.detail})" if one.detail else ""
        yield f"  {one.kind}: {one.key}, version {one.version_id}{detail}"


def _list_remedies(bucket: str, row: responses.DestinationBacklog) -> Iterator[str]:
    if row.is_bucket_absent:
        yield f"To copy the whole bucket again, run `holdfast replication add {bucket} --to {row.name}`."
        yield "To keep a rule's filter, create a versioned bucket there yourself, and run a resync."
    elif row.superseded:
        yield (
            "The target may have newer data than this store. Before a resync, find out which side is right: "
            "docs/ALERTS.md#replicationincomplete"
        )
    elif row.different:
        yield f"To send what is missing or different, run `holdfast replication resync {bucket} --content`."
    elif _count_differences(row):
        yield f"To send what is missing, run `holdfast replication resync {bucket}`."
    elif row.problem or not row.verified_s:
        yield f"To compare now, run `holdfast replication verify {bucket}`."
    if any(one.detail for one in row.examples) and not row.superseded:
        yield "If a difference stays, see docs/ALERTS.md#replicationincomplete."
