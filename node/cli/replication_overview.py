"""`holdfast replication status` without a bucket: shows where each bucket is copied to."""

from __future__ import annotations

import time
from collections.abc import Iterator

from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    get_response_list,
    print_json,
    print_rows,
    quote_path_segment,
)
from node.cli.client import RequestFailed, decode_response
from node.cli.replication_report import summarize_destination
from node.cli.terminal_output import print_line

_GAPS = {"partial": "; only some objects", "same_store": "; in this same store"}


def show_overview(api: AdminApi, as_json: bool) -> None:
    listed = [
        row for page in api.iter_pages("/replication") for row in get_response_list(page, "buckets")
    ]
    buckets = decode_response(list[responses.BucketCopies], listed)
    sent = [_fetch_status(api, each.name) if each.destinations else None for each in buckets]
    if as_json:
        rows = [row | {"status": status} for row, status in zip(listed, sent, strict=True)]
        print_json({"buckets": rows})
        return
    if not buckets:
        print_line("There are no buckets yet.")
        return
    statuses = decode_response(list[responses.ReplicationStatus | None], sent)
    print_rows(
        ("bucket", "copied to", "pending versions", "state"),
        [row for pair in zip(buckets, statuses, strict=True) for row in _list_rows(*pair)],
    )
    if any(statuses):
        print_line("For details and what to do, run `holdfast replication status BUCKET`.")
    if any(each.gap == "no_rule" for each in buckets):
        where = " on the primary" * _is_standby(api)
        print_line(f"To copy a bucket, run `holdfast replication add BUCKET --to TARGET`{where}.")


def _is_standby(api: AdminApi) -> bool:
    try:
        return api.fetch(responses.Standby, "GET", "/standby").role == "standby"
    except RequestFailed:
        return False  # the caller may not see it, or the node is older than standbys


def _fetch_status(api: AdminApi, bucket: str) -> object:
    """Returns None if the bucket or its rules were deleted after the listing."""
    try:
        return api.request("GET", f"/replication/{quote_path_segment(bucket)}")
    except RequestFailed as error:
        if error.status != 404:
            raise
        return None


def _list_rows(
    bucket: responses.BucketCopies, status: responses.ReplicationStatus | None
) -> Iterator[tuple[str, ...]]:
    if not (status and status.destinations):
        yield (
            bucket.name,
            "-",
            "",
            "not replicated" + ("" if bucket.gap else ", but covered by the standby"),
        )
        return
    for row in status.destinations:
        state = summarize_destination(status, row, time.time()) + _GAPS.get(bucket.gap, "")
        yield bucket.name, row.name, f"{row.waiting:,}", state
