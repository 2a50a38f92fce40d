"""Handler that returns NotImplemented for S3 operations that Holdfast recognizes but does not support."""

from __future__ import annotations

from node.api.s3.types import Reply, Request
from node.base.errors import CodedError

_ADVICE = {"SelectObjectContent": ". Use a query engine instead (docs/start/alternatives.md)."}


async def raise_not_implemented(request: Request) -> Reply:
    assert request.operation is not None
    raise CodedError(
        "NotImplemented",
        f"{request.operation.name} is not implemented{_ADVICE.get(request.operation.name, '')}",
        Operation=request.operation.name,
    )
