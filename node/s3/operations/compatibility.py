"""docs/S3_COMPATIBILITY.md out of the operation table: `make docs` writes it, a test compares it."""

from __future__ import annotations

from node import limits
from node.s3.messages import header_support
from node.s3.operations.table import CONTROL, IMPLEMENTED, UNSUPPORTED
from node.s3.types import Level, Operation

_HEAD = f"""\
# S3 compatibility

Every operation with the permission that it needs, what is refused, and what has no effect. Written by `make docs`
from the table that every request goes through (`node/s3/operations/table.py`).

Names are those of the AWS API; the permission is the action that a policy has to allow. Where a version is
addressed (`?versionId=`), the action is the one for versions. Root is above all policies. A change of a bucket's
policy, ACL, CORS or ownership controls is in force on every living node when it is acknowledged; on one that could
not hear of it, within {limits.BUCKET_CACHE_S:g} s.
"""
_CONTROL = """\
## S3 Control

Another API, at the same endpoint, as far as Terraform needs it: the tags of buckets. Give its AWS provider, from
6.23 on, the endpoint as `s3control`, too. Clients of this API put the account's id in front of the host's name, so
`ACCOUNT.<host>` must resolve and be in the certificate.
"""
_REFUSED = """\
## Answered by 501

These are refused by their names (`NotImplemented`); none of them falls through to another operation.
"""
_HEADERS = """\
## Headers

All headers of S3's API have their effect, but for these (`node/s3/messages/header_support.py`). The first are answered
with 501 and their name, unless they have the value that asks for nothing. So are headers that a newer client may
send, where their names begin like those of checksums, conditions, encryption, grants or object lock.

| refused | accepted value |
| --- | --- |
"""
_HARMLESS = """
| without effect | because |
| --- | --- |
"""
_MEASURED = """\
## Measured by a public suite

The best known public suite for S3 servers, in its revision of May 2026, was run against commit 76d3550. 634 of its
cases are fair to a server that is not AWS.

| setting | pass | of |
| --- | --- | --- |
| defaults: new buckets have ACLs off, as at AWS | 512 | 634 |
| new buckets have ACLs on | 571 | 634 |

Of the 62 others, 55 contradict what AWS documents or does.

The cases in `tests/conformance/` are the project's own, and part of `make test`. They were written with the text of
ceph/s3-tests at hand, and say nothing of how many of its cases pass.
"""
_PLACES = {
    Level.SERVICE: "/",
    Level.BUCKET: "/bucket",
    Level.OBJECT: "/bucket/key",
    Level.CONTROL: "/v20180820/tags/ARN",
}


def document() -> str:
    """The whole file."""
    parts = [_HEAD]
    for level, title in (
        (Level.SERVICE, "Service"),
        (Level.BUCKET, "Buckets"),
        (Level.OBJECT, "Objects"),
    ):
        rows = [row for row in IMPLEMENTED if row.level is level]
        parts.append(f"## {title}\n\n{_table(rows)}")
    parts.append(f"{_CONTROL}\n{_table(list(CONTROL))}")
    names = sorted(row.name for row in UNSUPPORTED)
    parts.append(_REFUSED + "\n" + "\n".join(f"- `{name}`" for name in names) + "\n")
    parts.append(_headers())
    parts.append(_MEASURED)
    return "\n".join(parts)


def _headers() -> str:
    refused = [
        f"| `{name}` | {f'`{nothing}`' if nothing else ''} |\n"
        for name, nothing in header_support.REFUSED.items()
    ]
    harmless = [f"| `{name}` | {reason} |\n" for name, reason in header_support.IGNORED.items()]
    harmless += [
        f"| `{name}` of `{operation}` | {reason} |\n"
        for operation, names in header_support.IGNORED_IN.items()
        for name, reason in names.items()
    ]
    return _HEADERS + "".join(refused) + _HARMLESS + "".join(harmless)


def _table(rows: list[Operation]) -> str:
    lines = ["| operation | request | permission | remarks |", "| --- | --- | --- | --- |"]
    for row in rows:
        action = f"`{row.action}`" if row.action else ""
        lines.append(f"| `{row.name}` | `{_request(row)}` | {action} | {row.note} |")
    return "\n".join(lines) + "\n"


def _request(row: Operation) -> str:
    query = "&".join(row.query)
    headers = "".join(f" {name}:" for name in row.headers)
    return f"{row.method} {_PLACES[row.level]}{'?' if query else ''}{query}{headers}"


if __name__ == "__main__":
    print(document(), end="")
