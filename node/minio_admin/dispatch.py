"""Which requests are for MinIO's administration protocol. The rest of it is loaded when somebody needs it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from node.http.asgi import Receive, Scope, Send

PREFIX = b"/minio/admin/v3/"
# Its clients sign for no region, which clients of S3 never do: a bucket may be called "minio".
_SIGNED = b"//s3/aws4_request"


class MinioAdminDispatcher:
    """An ASGI application for the requests that `takes` says are its own. `inner` carries them out."""

    def __init__(self, inner: Callable[[Scope, Receive, Send], Awaitable[None]]) -> None:
        self._inner = inner

    @staticmethod
    def takes(scope: Scope) -> bool:
        return scope["raw_path"].startswith(PREFIX) and any(
            name == b"authorization" and _SIGNED in value for name, value in scope["headers"]
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._inner(scope, receive, send)
