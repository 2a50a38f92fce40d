"""Recognizes requests for MinIO's administration API, so that the rest of the package can be loaded on demand."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from node.api.http.asgi import Receive, Scope, Send

PREFIX = b"/minio/admin/v3/"
_KMS_PREFIX = b"/minio/kms/v1/"  # recognized only to explain that it is not served
# Admin clients sign with an empty region and S3 clients never do, so a bucket can still be named "minio".
_SIGNED = b"//s3/aws4_request"


class MinioAdminDispatcher:
    """An ASGI application that recognizes MinIO admin requests and passes them to `inner`."""

    def __init__(self, inner: Callable[[Scope, Receive, Send], Awaitable[None]]) -> None:
        self._inner = inner

    @staticmethod
    def handles(scope: Scope) -> bool:
        return scope["raw_path"].startswith((PREFIX, _KMS_PREFIX)) and any(
            name == b"authorization" and _SIGNED in value for name, value in scope["headers"]
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._inner(scope, receive, send)
