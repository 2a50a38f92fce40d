"""Decides which key a request means where servers and releases differ: leading slashes, and `+` in a copy source.

This runs before authorization, so that policies are evaluated for the object that is really read or written
(decision 0063).
"""

from __future__ import annotations

from node.api.s3.messages import codec
from node.api.s3.messages import headers as wire
from node.api.s3.messages.header_support import FORCE_DELETE
from node.api.s3.types import Request
from node.base.config.feature_levels import LAYOUT
from node.base.errors import CodedError, NoSuchBucket, NoSuchUpload
from node.base.model import names
from node.base.model.buckets import MIGRATION
from node.base.model.listings import ListRequest
from node.base.model.replication import REPLICA_HEADER

COPY_SOURCE = "x-amz-copy-source"
AS_SPELLED = (
    "X-Holdfast-Exact-Key"  # a query parameter of the console's requests and presigned URLs
)


async def find_meant_key(request: Request, bucket: str, key: str) -> str:
    """Returns the key without leading slashes, as MinIO stores it, unless it is already stored with them."""
    if drops_slashes(request, key) and not await _is_stored(request, bucket, key):
        return key.lstrip("/")
    return key


async def resolve_key(request: Request) -> None:
    """Replaces the request's key with the one that it means. Replicas and forced deletions keep theirs."""
    if REPLICA_HEADER in request.headers or FORCE_DELETE in request.headers:
        return
    if "uploadId" not in request.query:
        request.key = await find_meant_key(request, request.bucket, request.key)
    elif drops_slashes(request, request.key) and not await _has_upload(request):
        request.key = request.key.lstrip("/")


async def resolve_copy_source(request: Request) -> None:
    """Rewrites the copy source if it means another key than it spells, for the handler and the condition keys."""
    text = request.headers[COPY_SOURCE]
    try:
        bucket, key, version = wire.parse_copy_source(text)
        names.check_bucket_name(bucket)
        names.check_object_key(key)
    except CodedError:  # the handler reports it after authorization
        return
    meant = await find_meant_key(request, bucket, key)
    if "+" in text and not request.services.minio_compatible:
        # AWS reads a space. Clients that do not encode a plus sign keep working while there is no such key.
        spaced = wire.parse_copy_source(text.replace("+", "%20"))[1]
        if spaced != key and await _is_stored(request, bucket, spaced):
            meant = spaced
    if meant != key:
        path = codec.percent_encode(f"{bucket}/{meant}")
        request.headers[COPY_SOURCE] = f"{path}?versionId={version}" if version else path


def drops_slashes(request: Request, key: str) -> bool:
    # A node of release 0.2.0 would not find an object that was written under the other spelling.
    return (
        key.lstrip("/") not in (key, "")
        and AS_SPELLED not in request.query
        and request.services.minio_compatible
        and request.store.supports_feature_level(LAYOUT)
    )


async def _is_stored(request: Request, bucket: str, key: str) -> bool:
    """Returns whether exactly this key has a version or a delete marker, here or at a migration's source."""
    store, deadline = request.store, request.deadline
    try:
        info = await store.get_cached_bucket(bucket, deadline=deadline)
    except NoSuchBucket:
        return False
    is_here = await store.find_version(bucket, key, "", deadline=deadline) is not None
    if is_here or MIGRATION not in info.settings:
        return is_here
    # A listing has the source's true spelling, and copies nothing for a caller who is not authorized yet.
    try:
        page = await store.list_versions(
            bucket, ListRequest(prefix=key, limit=1), deadline=deadline
        )
    except CodedError as error:
        if not error.code.startswith("XMinioInvalid"):  # MinIO can store no such key
            raise
        return False
    return any(one.key == key for one in page.versions)


async def _has_upload(request: Request) -> bool:
    upload_id = request.query["uploadId"]
    try:
        await request.store.list_parts(
            request.bucket, request.key, upload_id, limit=1, deadline=request.deadline
        )
    except NoSuchBucket, NoSuchUpload:
        return False
    return True
