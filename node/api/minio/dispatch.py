"""Recognizes requests for MinIO's administration API, so that the rest of the package can be loaded on demand."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable

from node.api.http.asgi import Receive, Scope, Send

PREFIX = b"/minio/admin/v3/"
# Other versions and the KMS API are recognized only to explain that they are not served.
_PATH = re.compile(rb"/minio/(admin/v\d+|kms/v1)/")
# Most admin clients sign with an empty region and S3 clients never do, so a bucket can still be named "minio".
_SIGNED = b"//s3/aws4_request"
# These SDKs' admin clients take a region.
_WITH_REGION = re.compile(rb" minio-(py|java)/")


class MinioAdminDispatcher:
    """An ASGI application that recognizes MinIO admin requests and passes them to `inner`."""

    def __init__(self, inner: Callable[[Scope, Receive, Send], Awaitable[None]]) -> None:
        self._inner = inner

    @staticmethod
    def handles(scope: Scope) -> bool:
        if not _PATH.match(scope["raw_path"]):
            return False
        headers = dict(scope["headers"])
        signature, agent = headers.get(b"authorization", b""), headers.get(b"user-agent", b"")
        return _SIGNED in signature or bool(signature and _WITH_REGION.search(agent))

    @staticmethod
    def may_handle(scope: Scope) -> bool:
        """Returns whether the request could be an admin call, although an S3 client could have sent it too."""
        if not _PATH.match(scope["raw_path"]):
            return False
        return b"/s3/aws4_request" in dict(scope["headers"]).get(b"authorization", b"")

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._inner(scope, receive, send)
