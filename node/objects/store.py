"""What the API layers may ask of the object layer.

Errors are those of node.errors: ClientError subclasses for what a client did or met, Unavailable
subclasses (503) for what the cluster cannot do now."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

from node.errors import HoldfastError
from node.model.buckets import NO_SETTINGS, BucketInfo, BucketUsage
from node.model.encryption import Encryption
from node.model.listings import (
    CompletedPart,
    Listing,
    PartInfo,
    PartListing,
    UploadInfo,
    UploadListing,
    VersionListing,
)
from node.model.objects import (
    NO_CONDITIONS,
    Body,
    ByteRange,
    Conditions,
    DeleteResult,
    Deletion,
    NewObject,
    ObjectReader,
    Subresource,
)
from node.model.protection import Protection
from node.protocol.record import Record

if TYPE_CHECKING:
    from node.model.notifications import RequestOrigin
    from node.model.replication import ResyncScan


class ObjectStore(Protocol):
    """All use cases. `deadline` is absolute on the node's monotonic clock.

    `version`: the id of a version, "null" for the one without; "": the current one. Where there is none with this id,
    NoSuchVersion; where it is a delete marker, IsDeleteMarker, and Deleted (a NoSuchKey) where the current one is.
    `known`: the bucket, where the request has resolved it; else it is looked up.
    """

    async def require(self, level: int, *, deadline: float) -> None:
        """CodedError, where some node of the cluster does not support this feature level."""
        ...

    async def check_master_key(self, info: BucketInfo, key_id: str) -> None:
        """Raises the error that an upload to the bucket under this master key would get."""
        ...

    # buckets
    async def list_buckets(self, *, deadline: float) -> tuple[BucketInfo, ...]: ...
    async def usage(self, buckets: Sequence[str], *, deadline: float) -> dict[str, BucketUsage]:
        """What these buckets hold, whether they are there or not. QuorumLost while too few drives know."""
        ...

    def log_access(self, bucket: str, line: Callable[[BucketInfo], str]) -> None:
        """A request to this bucket has ended. `line` is asked for only where the bucket has an access log."""
        ...

    async def create_bucket(
        self,
        bucket: str,
        owner: str,
        *,
        settings: Mapping[str, str] = NO_SETTINGS,
        deadline: float,
    ) -> BucketInfo: ...
    async def head_bucket(self, bucket: str, *, deadline: float) -> BucketInfo: ...
    async def announce(
        self,
        bucket: str,
        key: str,
        event: str,
        record: Record,
        origin: RequestOrigin,
        *,
        known: BucketInfo | None = None,
    ) -> None:
        """Keeps the events that the bucket's notifications ask for: durable when it returns. Unavailable."""
        ...

    async def announce_all(
        self, bucket: str, written: Mapping[int, tuple[str, str, Record]], origin: RequestOrigin
    ) -> dict[int, HoldfastError]:
        """The same for many (key, event, record); -> those that could not be kept, by their numbers."""
        ...

    async def resync(self, bucket: str, *, deadline: float) -> ResyncScan:
        """Has all versions replicated that the bucket's rules want and that are not at their destinations yet."""
        ...

    async def known_bucket(self, bucket: str, *, deadline: float) -> BucketInfo:
        """As this node remembers it: at most BUCKET_CACHE_S old."""
        ...

    async def configure_bucket(
        self,
        bucket: str,
        change: Callable[[dict[str, str]], None],
        *,
        at_once: bool = False,
        deadline: float,
    ) -> BucketInfo:
        """`change` edits a copy of the bucket's settings; it may run again when others were faster.

        `no_delay`: no write by the older settings is acknowledged after this.
        """
        ...

    async def delete_bucket(self, bucket: str, *, deadline: float) -> None: ...

    # objects
    async def put(
        self,
        bucket: str,
        key: str,
        body: Body,
        new: NewObject,
        *,
        known: BucketInfo | None = None,
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record: ...
    async def head(
        self,
        bucket: str,
        key: str,
        *,
        version: str = "",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record: ...
    async def get(
        self,
        bucket: str,
        key: str,
        *,
        byte_range: ByteRange | None = None,
        part_number: int | None = None,
        version: str = "",
        customer_key: bytes = b"",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> ObjectReader: ...
    async def delete(
        self,
        bucket: str,
        key: str,
        *,
        version: str = "",
        conditions: Conditions = NO_CONDITIONS,
        bypass_governance: bool = False,
        system: Mapping[str, str] = NO_SETTINGS,
        deadline: float,
    ) -> Record | None:
        """-> the delete marker or tombstone that was written, or the version that was deleted by its id.

        `system`: the marker's annotations. Deleting what is not there succeeds, as S3 has it. A version that is
        retained or held is Protected.
        """
        ...

    async def delete_all(
        self, bucket: str, deletions: Sequence[Deletion], *, deadline: float
    ) -> list[DeleteResult]:
        """`delete` of each, in this order, for a small part of the price."""
        ...

    async def copy(
        self,
        source_bucket: str,
        source_key: str,
        bucket: str,
        key: str,
        describe: Callable[[Record], Awaitable[NewObject]] | None = None,
        *,
        encryption: Encryption | None = None,
        source_version: str = "",
        source_customer_key: bytes = b"",
        source_conditions: Conditions = NO_CONDITIONS,
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        """`describe` says what the copy of a source is, and may refuse it. None: what the source is."""
        ...

    async def revise(
        self,
        bucket: str,
        key: str,
        change: Callable[[Record], Record],
        *,
        version: str = "",
        deadline: float,
    ) -> Record:
        """Describes an object anew (its tags, its ACL): the same data under a new record.

        `change` gives the new record out of the one that is there, and may run again when others were
        faster; what it raises goes to the caller, and nothing is written.
        """
        ...

    async def protection(
        self, bucket: str, key: str, record: Record, *, deadline: float
    ) -> Protection:
        """What keeps this version from being deleted."""
        ...

    async def protect(
        self,
        bucket: str,
        key: str,
        change: Callable[[Protection], Protection],
        *,
        aspect: Subresource,
        version: str = "",
        deadline: float,
    ) -> Protection:
        """Once this returns, no delete that has not ended finds the version unprotected. `change`: see `revise`.

        `aspect`: what of the protection it is about.
        """
        ...

    async def restore(
        self, bucket: str, key: str, version: str, until_s: float, *, deadline: float
    ) -> bool:
        """Data that lies at another endpoint is to be here, too, until then; -> whether it is. `version`: its id, or
        "null"."""
        ...

    async def list_objects(
        self,
        bucket: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        limit: int = 1000,
        deadline: float,
    ) -> Listing: ...

    async def list_versions(
        self,
        bucket: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        after_version: str = "",
        limit: int = 1000,
        deadline: float,
    ) -> VersionListing: ...

    # multipart
    async def create_upload(
        self, bucket: str, key: str, new: NewObject, *, deadline: float
    ) -> UploadInfo: ...
    async def upload_part(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        number: int,
        body: Body,
        *,
        customer_key: bytes = b"",
        deadline: float,
    ) -> PartInfo: ...
    async def copy_part(
        self,
        source_bucket: str,
        source_key: str,
        byte_range: ByteRange | None,
        bucket: str,
        key: str,
        upload_id: str,
        number: int,
        *,
        customer_key: bytes = b"",
        source_version: str = "",
        source_customer_key: bytes = b"",
        source_conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> PartInfo: ...
    async def complete_upload(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        parts: tuple[CompletedPart, ...],
        *,
        checksums: dict[str, str],
        kind: str = "",
        size: int | None = None,
        customer_key: bytes = b"",
        conditions: Conditions = NO_CONDITIONS,
        deadline: float,
    ) -> Record:
        """What the client may say again or expects: `checksums` of the whole and their `kind` (COMPOSITE or
        FULL_OBJECT), the `size` of the whole in bytes, and the key that the upload was made with.
        """
        ...

    async def abort_upload(
        self, bucket: str, key: str, upload_id: str, *, deadline: float
    ) -> None: ...
    async def list_parts(
        self,
        bucket: str,
        key: str,
        upload_id: str,
        *,
        after: int = 0,
        limit: int = 1000,
        deadline: float,
    ) -> PartListing: ...
    async def list_uploads(
        self,
        bucket: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after_key: str = "",
        after_upload_id: str = "",
        limit: int = 1000,
        deadline: float,
    ) -> UploadListing: ...
