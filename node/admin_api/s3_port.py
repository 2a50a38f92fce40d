"""The interface through which the console and the admin API run S3 operations as the logged-in user."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from node.http.asgi import Receive, Scope
from node.identity.callers import Caller
from node.model.bucket_import import ImportOptions
from node.model.buckets import BucketInfo
from node.model.listings import Listing
from node.model.objects import MetadataEdit, ObjectReader


class ImportOutcome(Protocol):
    @property
    def done(self) -> tuple[str, ...]: ...
    @property
    def lost(self) -> tuple[str, ...]: ...


class S3Response(Protocol):
    """The headers and body of an S3 response."""

    headers: list[tuple[bytes, bytes]]
    body: bytes


class S3Client(Protocol):
    """Bucket and object operations, authorized as the S3 API does. `scope` is that of the caller's request."""

    async def buckets(
        self, scope: Scope, caller: Caller, *, deadline: float
    ) -> tuple[tuple[BucketInfo, bool], ...]:
        """Returns the buckets visible to the caller, each with whether the caller may list its objects."""
        ...

    async def create_bucket(
        self, scope: Scope, caller: Caller, bucket: str, *, deadline: float
    ) -> BucketInfo: ...

    async def delete_bucket(
        self, scope: Scope, caller: Caller, bucket: str, *, deadline: float
    ) -> None: ...

    async def import_settings(
        self,
        scope: Scope,
        caller: Caller,
        archive: bytes,
        options: ImportOptions,
        *,
        dry_run: bool,
        deadline: float,
    ) -> ImportOutcome:
        """Imports bucket settings from a MinIO export archive."""
        ...

    async def objects(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        *,
        prefix: str,
        delimiter: str,
        after: str,
        limit: int,
        deadline: float,
    ) -> Listing: ...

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
    ) -> S3Response:
        """Runs any S3 operation whose request and response bodies are small documents."""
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
        """Opens an object for reading. `byte_range` has the format of a Range header."""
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
        """Stores the request body as an object, or as a part if `upload_id` is set. Returns the ETag."""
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
