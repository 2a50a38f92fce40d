"""Refuses a link that Holdfast made for an earlier bucket of the same name."""

from __future__ import annotations

from iam.errors import AuthError
from node.api.s3.types import Request
from node.base.model.buckets import BUCKET_ID


async def check_link(request: Request) -> None:
    """Checks the bucket id in an authorized request's query. An empty one asks for the id, to make a link."""
    current = (await request.load_bucket_info()).incarnation
    if not request.query[BUCKET_ID]:
        request.common_headers.append((BUCKET_ID.encode(), current.encode()))
    elif request.query[BUCKET_ID] != current:
        raise AuthError("AccessDenied", "The link was made for a bucket that has been deleted.")
