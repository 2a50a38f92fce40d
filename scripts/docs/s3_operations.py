"""Generates docs/reference/s3.md from the operation table."""

from __future__ import annotations

from node.api.s3.messages import header_support
from node.api.s3.operations.entry_builders import PATHS
from node.api.s3.operations.table import CONTROL, IMPLEMENTED, UNSUPPORTED
from node.api.s3.types import Operation, ResourceLevel
from node.base import limits

_HEAD = f"""\
# S3 compatibility

This page lists every S3 operation with its required permission, and the operations and headers that Holdfast rejects
or ignores. `make docs` generates it from the table that routes every request (`node/api/s3/operations/table.py`).

Operation names are those of the AWS API. The permission is the action that a policy must allow. A request for a
specific version (`?versionId=`) needs the version action instead, such as `s3:GetObjectVersion`. Root bypasses all
policies. A change to a bucket's policy, ACL, CORS rules or ownership controls applies on every online node by the time
it is acknowledged, and on an unreachable node within {limits.BUCKET_CACHE_S:g} s.
"""
_CONTROL = """\
## S3 Control

The same endpoint serves the part of the S3 Control API that Terraform needs: bucket tags. With version 6.23 or later
of the Terraform AWS provider, also set the endpoint as `s3control`. Clients of this API prefix the host name with the
account id, so `ACCOUNT.<host>` must resolve and be covered by the TLS certificate. These calls are tested
with boto3; Terraform itself is not tested.
"""
_REFUSED = """\
## Unsupported operations

These operations return 501 `NotImplemented`. None of them falls through to another operation.
"""
_HEADERS = """\
## Headers

Holdfast supports all S3 request headers except those in the two tables below
(`node/api/s3/messages/header_support.py`).

A header in the first table requests a feature that Holdfast lacks, so the request fails with 501 and the header's name.
The value in the second column does not request the feature and is accepted. For example, `x-amz-write-offset-bytes`
asks to append data to an existing object: every byte offset is rejected, and only the word `false` is accepted. An
unknown header with the prefix of a checksum, condition, copy source, encryption, grant or Object Lock header is
rejected too, as is every other `x-minio-*` header except `x-minio-force-delete` on DeleteObject and DeleteBucket.

| rejected header | accepted value |
| --- | --- |
"""
_IGNORED = """
| ignored header | reason |
| --- | --- |
"""
_TESTS = """\
## Conformance tests

`make test` runs the project's own conformance tests in `tests/conformance/`. They were written with reference to
ceph/s3-tests, but do not show how many tests of that suite pass.
"""


def render_page() -> str:
    parts = [_HEAD]
    for level, title in (
        (ResourceLevel.SERVICE, "Service"),
        (ResourceLevel.BUCKET, "Buckets"),
        (ResourceLevel.OBJECT, "Objects"),
    ):
        rows = [row for row in IMPLEMENTED if row.level is level]
        parts.append(f"## {title}\n\n{_render_operation_table(rows)}")
    parts.append(f"{_CONTROL}\n{_render_operation_table(list(CONTROL))}")
    names = sorted(row.name for row in UNSUPPORTED)
    parts.append(_REFUSED + "\n" + "\n".join(f"- `{name}`" for name in names) + "\n")
    parts.append(_render_header_tables())
    parts.append(_TESTS)
    return "\n".join(parts)


def _render_header_tables() -> str:
    refused = [
        f"| `{name}` | {f'`{nothing}`' if nothing else 'none'} |\n"
        for name, nothing in header_support.REFUSED.items()
    ]
    ignored = [f"| `{name}` | {reason} |\n" for name, reason in header_support.IGNORED.items()]
    ignored += [
        f"| `{name}` of `{operation}` | {reason} |\n"
        for operation, names in header_support.IGNORED_IN.items()
        for name, reason in names.items()
    ]
    return _HEADERS + "".join(refused) + _IGNORED + "".join(ignored)


def _render_operation_table(rows: list[Operation]) -> str:
    lines = ["| operation | request | permission | notes |", "| --- | --- | --- | --- |"]
    for row in rows:
        action = f"`{row.action}`" if row.action else ""
        lines.append(f"| `{row.name}` | `{_format_request_line(row)}` | {action} | {row.note} |")
    return "\n".join(lines) + "\n"


def _format_request_line(row: Operation) -> str:
    query = "&".join(row.query)
    headers = "".join(f" {name}:" for name in row.headers)
    return f"{row.method} {PATHS[row.level]}{'?' if query else ''}{query}{headers}"
