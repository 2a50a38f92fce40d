"""Passes the S3 requests that change something through the write gate (node.services.standby.write_gate)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator

from node.api.s3.types import Request
from node.base.errors import CodedError
from node.base.model.standby import ALL_VERSIONS, UNSENT_BUCKET, Change
from node.base.model.versions import is_holdfast_version_id
from node.services.standby.write_gate import WriteGate

READ_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})  # every other operation counts as a change
# Unfinished uploads are not copied, and DeleteObjects notes its keys itself.
_WITHOUT_TARGET = frozenset(
    {
        "CreateMultipartUpload",
        "UploadPart",
        "UploadPartCopy",
        "AbortMultipartUpload",
        "DeleteObjects",
    }
)


async def run_change[T](
    request: Request, handler: Callable[[Request], Awaitable[T]], gate: WriteGate
) -> T:
    """A handler that authorizes the request itself must call `admit_change` afterwards."""
    assert request.operation is not None
    if gate.is_active and not request.operation.authorizes_itself:
        await gate.admit(request.deadline)
    if (
        request.bucket == UNSENT_BUCKET
        and request.operation.name == "CreateBucket"
        and gate.links.get_cached()
    ):
        raise CodedError(
            "InvalidBucketName", "This name is reserved while the store has a standby."
        )
    change_request = gate.open_request()
    try:
        result = await handler(request)
        if gate.is_active:
            gate.note_targets(_list_targets(request))
            await gate.confirm(change_request, request.deadline)
        return result
    finally:
        change_request.close()


async def admit_change(request: Request) -> None:
    if (gate := request.services.write_gate) is not None:
        await gate.admit(request.deadline)


def note_deleted_keys(request: Request, versions: Iterable[tuple[str, str]]) -> None:
    """Takes pairs of a key and a version id, which may be empty."""
    if (gate := request.services.write_gate) is not None:
        bucket = request.bucket
        gate.note_targets(each for one in versions for each in _name_version(bucket, *one))


def _list_targets(request: Request) -> Iterator[Change]:
    assert request.operation is not None
    if request.operation.name == "ForceDeleteObject":
        yield Change(request.bucket, request.key, ALL_VERSIONS)
    elif request.operation.name not in _WITHOUT_TARGET:
        yield from _name_version(request.bucket, request.key, request.query.get("versionId", ""))


def _name_version(bucket: str, key: str, version_id: str) -> Iterator[Change]:
    yield Change(bucket, key)
    if key and version_id:
        yield Change(
            bucket, key, version_id if is_holdfast_version_id(version_id) else ALL_VERSIONS
        )
