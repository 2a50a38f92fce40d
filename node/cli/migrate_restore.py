"""Finds the remote copy of each restored bucket, for `holdfast migrate start --objects-only`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from node.cli import responses
from node.cli.admin_requests import AdminApi, quote_path_segment
from node.cli.client import RequestFailed, decode_response
from node.cli.terminal_output import print_line


def find_remote_copies(
    api: AdminApi, target: str, check: Callable[[str, str], object]
) -> list[tuple[str, str]]:
    """Returns pairs of a bucket at the target and the bucket here that it fills, and warns of those left out.

    `check` raises RequestFailed if such a pair cannot be migrated.
    """
    by_rule = _list_copies_by_rule(api, target)
    users = Counter(by_rule.values())
    listed = _list_remote_buckets(api, target)
    pairs = []
    for name, ruled in by_rule.items():
        remote, reason = ruled or name, ""
        if ruled != name and users[remote] > bool(ruled):
            reason = f"{target}/{remote} has the objects of another bucket"
        elif listed is not None and remote not in listed:
            reason = f"{target} has no bucket {remote}"
        elif listed is None and not ruled:  # a client may have copied it
            reason = _find_refusal(check, remote, name)
        if reason:
            print_line(f"warning: {name} is not copied, because {reason}", err=True)
        else:
            pairs.append((remote, name))
    for name in sorted((listed or set()) - by_rule.keys() - users.keys()):
        print_line(
            f"warning: {name} is not copied, because this cluster has no such bucket", err=True
        )
    if not pairs:
        raise RequestFailed(f"nothing was started: no bucket of {target} exists in this cluster")
    return pairs


def _list_copies_by_rule(api: AdminApi, target: str) -> dict[str, str]:
    """Returns every bucket with the name of its destination at the target, or "" without a rule."""
    try:
        pages = decode_response(
            list[responses.BucketCopiesList], list(api.iter_pages("/replication"))
        )
    except RequestFailed as error:
        if error.status != 404:  # a node of 0.3.0
            raise
        return {bucket.name: "" for bucket in api.fetch_all(responses.Bucket, "buckets")}
    found = {}
    for bucket in (bucket for page in pages for bucket in page.buckets):
        there = [d.partition("/")[2] for d in bucket.destinations if d.startswith(f"{target}/")]
        found[bucket.name] = bucket.name if bucket.name in there else next(iter(there), "")
    return found


def _list_remote_buckets(api: AdminApi, target: str) -> set[str] | None:
    """Returns None for a key that is limited to its buckets, and so may not list them."""
    path = f"/migrations/sources/{quote_path_segment(target)}"
    try:
        return set(api.fetch(responses.SourceBuckets, "GET", path).buckets)
    except RequestFailed as error:
        if error.code != "SourceRefuses" or "403 AccessDenied" not in error.reason:
            raise
        return None


def _find_refusal(check: Callable[[str, str], object], remote: str, name: str) -> str:
    try:
        check(remote, name)
    except RequestFailed as error:
        if error.code != "SourceRefuses":
            raise
        return f"it has no rule for this target, and {error.reason}"
    return ""
