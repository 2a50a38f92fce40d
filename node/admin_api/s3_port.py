"""What the console's pages of buckets and objects need of S3, beside what node.admin_api.ports has."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from node.admin_api.ports import Data
from node.http.asgi import Receive, Scope
from node.identity.callers import Caller
from node.model.buckets import BucketInfo
from node.model.objects import MetadataEdit, ObjectReader


class Answer(Protocol):
    """node.s3.types.Reply"""

    headers: list[tuple[bytes, bytes]]
    body: bytes


class Storage(Data, Protocol):
    """node.s3.local_client.LocalS3Client"""

    async def bucket(
        self, scope: Scope, caller: Caller, bucket: str, *, deadline: float
    ) -> BucketInfo: ...

    async def is_public(self, info: BucketInfo, *, deadline: float) -> bool: ...

    async def check_master_key(
        self, scope: Scope, caller: Caller, bucket: str, key_id: str, *, deadline: float
    ) -> None: ...

    async def rewrite(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        edit: MetadataEdit,
        *,
        version: str = "",
        accept_standard_class: bool = False,
        deadline: float,
    ) -> None: ...

    async def perform(
        self,
        scope: Scope,
        caller: Caller,
        operation: str,
        bucket: str,
        key: str = "",
        *,
        query: Mapping[str, str] = ...,
        headers: Mapping[str, str] = ...,
        document: bytes = b"",
        deadline: float,
    ) -> Answer:
        """Any operation on a bucket or an object whose body and answer are documents."""
        ...

    async def get(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        *,
        version: str = "",
        byte_range: str = "",
        deadline: float,
    ) -> ObjectReader:
        """`byte_range`: as a Range header has it."""
        ...

    async def put(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        receive: Receive,
        *,
        upload_id: str = "",
        part: int = 0,
        deadline: float,
    ) -> str:
        """The body of the caller's request; answers the ETag. With `upload_id` it is a part of that upload."""
        ...

    async def delete(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        *,
        version: str = "",
        deadline: float,
    ) -> None: ...
