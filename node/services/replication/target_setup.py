"""Inspects a remote bucket, and prepares it to receive the replicas of a bucket.

Every step is derived from the state that the target reports, so an interrupted setup is simply repeated.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from node.base.xml_writer import Xml, element, elements
from node.runtime.network.http_client import HttpResponse
from node.services.remote_s3.client import RemoteBucket, error_from_response
from node.services.replication.target_permissions import (
    PermissionCheck,
    ServerKind,
    is_denied,
    send_document,
)

OTHER_NAME = "To choose another name at the target, use --to TARGET/BUCKET"

_DEFAULT_REGION = "us-east-1"  # S3 refuses it as a location constraint
_XMLNS = {"xmlns": "http://s3.amazonaws.com/doc/2006-03-01/"}
_HAS_VERSIONS = re.compile(rb"<(?:Version|DeleteMarker)>")
_IS_VERSIONED = re.compile(rb"<Status>\s*Enabled\s*</Status>")
_EXPIRES = re.compile(rb"<(?:Days|Date|NoncurrentDays)>")

_TO_REPLICATE = (
    *("s3:PutObject", "s3:PutObjectTagging", "s3:PutObjectVersionTagging"),
    *("s3:DeleteObject", "s3:AbortMultipartUpload", "s3:ListBucketVersions"),
)
_AT_HOLDFAST = ("s3:ReplicateObject", "s3:ReplicateDelete")
_FOR_LOCKS = ("s3:PutObjectRetention", "s3:PutObjectLegalHold")
_FOR_ACLS = ("s3:PutObjectAcl", "s3:PutObjectVersionAcl")
_TO_READ_LOCKS = ("s3:GetObjectRetention", "s3:GetObjectLegalHold")
_TO_PREPARE = (
    *("s3:CreateBucket", "s3:PutBucketVersioning"),
    *("s3:GetBucketObjectLockConfiguration", "s3:PutBucketObjectLockConfiguration"),
    *("s3:GetEncryptionConfiguration", "s3:PutEncryptionConfiguration"),
)
# Replication works without these. Each group is named by what it is for.
_OPTIONAL = {
    "`replication verify --content` and a restore": (
        *("s3:GetBucketVersioning", "s3:ListBucket", "s3:GetObject", "s3:GetObjectVersion"),
        *("s3:GetObjectTagging", "s3:GetObjectVersionTagging", *_TO_READ_LOCKS),
    ),
    "telling expired copies from lost ones": ("s3:GetLifecycleConfiguration",),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceFeatures:
    """What the source bucket uses, and the remote bucket must therefore accept."""

    object_lock: bool
    encryption: bool
    acls: bool


@dataclass(slots=True)
class SetupReport:
    """Sentences for the user. `missing` are the required actions that the key lacks, `actions` all that are useful."""

    changes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)
    actions: list[str] = field(default_factory=list)

    @property
    def is_refused(self) -> bool:
        return bool(self.refusals or self.missing)


@dataclass(frozen=True, slots=True)
class RemoteState:
    """None means that the access key may not read the setting."""

    exists: bool
    has_objects: bool = False
    versioned: bool | None = False
    object_lock: bool | None = False
    encryption: bool | None = False
    expires: bool | None = False


async def identify_server_kind(remote: RemoteBucket) -> ServerKind:
    if await remote.preserves_version_ids():
        return ServerKind.HOLDFAST
    return ServerKind.MINIO if await remote.is_minio() else ServerKind.OTHER


def describe_same_store(destination: str) -> str:
    return f"{destination} is in this same store, so it would be lost together with the original"


class RemoteBucketSetup:
    """The setup of one destination. Its methods write to `report`, and raise TargetFailed if the target fails."""

    def __init__(
        self,
        remote: RemoteBucket,
        destination: str,
        kind: ServerKind,
        source: SourceFeatures,
        make_check: Callable[[], PermissionCheck],
        report: SetupReport,
    ) -> None:
        self._remote = remote
        self._name = destination
        self._kind = kind
        self._source = source
        self._make_check = make_check
        self._report = report
        report.actions = sorted(
            {*self._list_required(SourceFeatures(object_lock=True, encryption=True, acls=True))}
            | {*_TO_PREPARE, *(action for group in _OPTIONAL.values() for action in group)}
            | ({"s3:BypassGovernanceRetention"} if source.object_lock else set())
        )

    async def read_state(self) -> RemoteState:
        listing = await send_document(
            self._remote, "GET", "", (("versions", ""), ("max-keys", "1"))
        )
        if listing.status == 404:
            return RemoteState(exists=False)
        source = self._source
        return RemoteState(
            exists=True,
            has_objects=listing.status == 200 and bool(_HAS_VERSIONS.search(listing.body)),
            versioned=await self._has_setting("versioning", _IS_VERSIONED),
            object_lock=source.object_lock
            and await self._has_setting("object-lock", re.compile(b">Enabled<")),
            encryption=source.encryption
            and await self._has_setting("encryption", re.compile(b"<SSEAlgorithm>")),
            expires=await self._has_setting("lifecycle", _EXPIRES),
        )

    async def _has_setting(self, subresource: str, pattern: re.Pattern[bytes]) -> bool | None:
        response = await send_document(self._remote, "GET", "", ((subresource, ""),))
        if is_denied(response):
            return None
        return response.status == 200 and bool(pattern.search(response.body))

    def describe(self, state: RemoteState) -> None:
        """Reports what `prepare` would do, and what it cannot do."""
        report, name, source = self._report, self._name, self._source
        if not state.exists:
            report.changes.append(f"create the bucket {name}")
        if state.versioned is False:
            keeps = ", so that it keeps overwritten and deleted objects" * state.exists
            report.changes.append(f"enable versioning on {name}{keeps}")
        elif state.versioned is None:
            report.changes.append(f"enable versioning on {name} unless it is enabled")
        lacks_lock = source.object_lock and not state.object_lock
        if lacks_lock and state.object_lock is None:
            report.warnings.append(
                f"make sure that {name} has Object Lock, or locked versions will fail: "
                "the access key lacks s3:GetBucketObjectLockConfiguration"
            )
        elif lacks_lock and state.exists and self._kind is ServerKind.MINIO:
            report.refusals.append(
                f"{name} has no Object Lock, which MinIO enables only on a new bucket. {OTHER_NAME}"
            )
        elif lacks_lock:
            report.changes.append(f"enable Object Lock on {name}, which cannot be undone")
        if source.encryption and state.encryption is None:
            report.warnings.append(
                f"make sure that {name} has default encryption, as the original has: "
                "the access key lacks s3:GetEncryptionConfiguration"
            )
        elif source.encryption and not state.encryption:
            report.changes.append(f"enable default encryption (SSE-S3) on {name}")
            if self._kind is ServerKind.MINIO:  # only the attempt would show whether it has one
                report.warnings.append(
                    f"if this MinIO has no key management service (KMS), the copies in {name} "
                    "will be stored unencrypted"
                )
        if state.expires:
            report.warnings.append(f"{name} has lifecycle rules, which also apply to the copies")

    async def check_permissions(self) -> None:
        report, required = self._report, self._list_required(self._source)
        unused = () if self._source.object_lock else _TO_READ_LOCKS
        optional = {action for group in _OPTIONAL.values() for action in group} - {*unused}
        found = await self._make_check().run(frozenset({*required, *optional}))
        if found.is_this_store:
            report.refusals.append(describe_same_store(self._name))
        report.missing += [action for action in required if action in found.denied]
        for purpose, group in _OPTIONAL.items():
            if denied := [action for action in group if action in found.denied]:
                report.warnings.append(f"for {purpose}, the access key needs {', '.join(denied)}")
        if self._source.acls and self._kind is not ServerKind.MINIO:
            report.warnings.append(
                f"to copy ACLs, the access key needs {', '.join(_FOR_ACLS)}, which cannot be checked"
            )
        if unchecked := [action for action in required if action in found.unchecked]:
            blockers = sorted({each for action in unchecked for each in found.unchecked[action]})
            report.warnings.append(
                f"the access key also needs {', '.join(unchecked)}, "
                f"which cannot be checked without {', '.join(blockers)}"
            )

    def _list_required(self, source: SourceFeatures) -> tuple[str, ...]:
        return (
            *_TO_REPLICATE,
            *(_AT_HOLDFAST if self._kind is ServerKind.HOLDFAST else ()),
            *(_FOR_LOCKS if source.object_lock else ()),
            *(_FOR_ACLS if source.acls and self._kind is not ServerKind.MINIO else ()),
        )

    async def prepare(self, state: RemoteState, region: str) -> None:
        """Stops at the first step that replication cannot do without."""
        if not state.exists:
            await self._create_bucket(region)
            if self._report.is_refused:
                return
            self._report.changes.append(f"created the bucket {self._name}")
        has_lock = state.object_lock if state.exists else self._source.object_lock
        if not (state.versioned or has_lock):
            await self._enable_versioning(is_known_off=state.versioned is False)
        if self._source.object_lock and has_lock is False and not self._report.is_refused:
            await self._enable_object_lock()
        if self._source.encryption and state.encryption is False and not self._report.is_refused:
            await self._enable_encryption()

    async def _create_bucket(self, region: str) -> None:
        place = elements(LocationConstraint=region)
        document = element("CreateBucketConfiguration", place, attributes=_XMLNS)
        body = b"" if region == _DEFAULT_REGION else document.encode()
        actions, headers = ["s3:CreateBucket"], {}
        if self._source.object_lock:
            actions += ["s3:PutBucketVersioning", "s3:PutBucketObjectLockConfiguration"]
            headers["x-amz-bucket-object-lock-enabled"] = "true"
        response = await self._put("", body, headers)
        if is_denied(response):
            self._report.missing += actions
        elif response.status >= 300 and b"<Code>BucketAlreadyOwnedByYou<" not in response.body:
            self._refuse(f"cannot create {self._name}", response)

    async def _enable_versioning(self, *, is_known_off: bool) -> None:
        response = await self._put_setting(
            "versioning", "VersioningConfiguration", elements(Status="Enabled")
        )
        if response.status < 300:
            self._report.changes.append(f"enabled versioning on {self._name}")
        elif not is_denied(response):
            self._refuse(f"cannot enable versioning on {self._name}", response)
        elif is_known_off:
            self._report.missing.append("s3:PutBucketVersioning")
        else:
            self._report.warnings.append(
                f"make sure that {self._name} is versioned: the access key may neither check nor enable that"
            )

    async def _enable_object_lock(self) -> None:
        response = await self._put_setting(
            "object-lock", "ObjectLockConfiguration", elements(ObjectLockEnabled="Enabled")
        )
        if response.status < 300:
            self._report.changes.append(f"enabled Object Lock on {self._name}")
        elif is_denied(response):
            self._report.missing.append("s3:PutBucketObjectLockConfiguration")
        else:
            self._refuse(f"cannot enable Object Lock on {self._name}", response)

    async def _enable_encryption(self) -> None:
        """A failure is only a warning, because a MinIO without a key service has no encryption."""
        default = elements(ApplyServerSideEncryptionByDefault=elements(SSEAlgorithm="AES256"))
        response = await self._put_setting(
            "encryption", "ServerSideEncryptionConfiguration", elements(Rule=default)
        )
        if response.status < 300:
            self._report.changes.append(f"enabled default encryption on {self._name}")
        else:
            self._report.warnings.append(
                f"the copies may be stored unencrypted, because default encryption cannot be enabled: "
                f"{self._name} {error_from_response(response)}"
            )

    async def _put_setting(self, subresource: str, root: str, content: Xml) -> HttpResponse:
        return await self._put(subresource, element(root, content, attributes=_XMLNS).encode(), {})

    async def _put(self, subresource: str, body: bytes, headers: Mapping[str, str]) -> HttpResponse:
        query = ((subresource, ""),) if subresource else ()
        return await send_document(self._remote, "PUT", "", query, body, headers)

    def _refuse(self, what: str, response: HttpResponse) -> None:
        self._report.refusals.append(
            f"{what}: the target {error_from_response(response)}. {OTHER_NAME}"
        )
