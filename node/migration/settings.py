"""What is set of a bucket at the source becomes the settings of the bucket here, by S3's own operations.

They are judged as those of the caller, and work on a draft, so nothing exists before all is known; what they refuse is
named, with what they say of it.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable
from dataclasses import dataclass, replace
from typing import cast

import msgspec

from iam.errors import MalformedPolicy
from node.buckets.quota import set_quota
from node.errors import ClientError, CodedError, HoldfastError, TargetFailed
from node.features.remote import refusal
from node.http.asgi import Scope
from node.identity.callers import Caller
from node.migration.source import Source
from node.objects.api import ObjectStore
from node.runtime.http import Answer
from node.s3.authorization.access import Access
from node.s3.bucket_imports import Draft, quota_in
from node.s3.inside import Inside
from node.s3.shapes import Services


@dataclass(frozen=True, slots=True)
class Setting:
    """`query` asks for it at the source, `operation` sets it here; "": it names places that are known there alone.

    `marks`: what stands in a document that asks for something. Some endpoints answer with another one where they do not
    know the question.
    """

    name: str
    query: str
    operation: str
    marks: tuple[bytes, ...]


# In this order: an object lock needs versions, a public policy must not be blocked.
SETTINGS = (
    Setting("versioning", "versioning", "PutBucketVersioning", (b"<Versioning", b"<Status>")),
    Setting("object lock", "object-lock", "PutObjectLockConfiguration", (b"<ObjectLockEnabled>",)),
    Setting(
        "public access block", "publicAccessBlock", "PutPublicAccessBlock", (b"<PublicAccessBlock",)
    ),
    Setting(
        "ownership controls",
        "ownershipControls",
        "PutBucketOwnershipControls",
        (b"<ObjectOwnership>",),
    ),
    Setting("policy", "policy", "PutBucketPolicy", (b'"Statement"',)),
    Setting(
        "lifecycle", "lifecycle", "PutBucketLifecycleConfiguration", (b"<Lifecycle", b"<Rule>")
    ),
    Setting("CORS", "cors", "PutBucketCors", (b"<CORSRule>",)),
    Setting("tags", "tagging", "PutBucketTagging", (b"<TagSet>", b"<Tag>")),
    Setting("default encryption", "encryption", "PutBucketEncryption", (b"<SSEAlgorithm>",)),
    Setting("notifications", "notification", "PutBucketNotificationConfiguration", (b"<Event>",)),
    Setting("web site", "website", "PutBucketWebsite", (b"<WebsiteConfiguration",)),
    Setting(
        "who pays", "requestPayment", "PutBucketRequestPayment", (b"<Payer>Requester</Payer>",)
    ),
    Setting("replication", "replication", "", (b"<ReplicationConfiguration",)),
    Setting("access log", "logging", "", (b"<LoggingEnabled>",)),
    Setting("inventories", "inventory", "", (b"<InventoryConfiguration>",)),
    Setting("access control list", "acl", "", (b"/groups/",)),
)
_MINIO_ONLY = re.compile(rb"<ExpiryUpdatedAt>[^<]*</ExpiryUpdatedAt>")


@dataclass(frozen=True, slots=True)
class Drafted:
    """`settings` of the bucket to be; `carried` and `lost` by their names, the latter with the reason."""

    settings: dict[str, str]
    carried: tuple[str, ...]
    lost: tuple[str, ...]


async def drafted(
    source: Source, services: Services, scope: Scope, caller: Caller, bucket: str, deadline: float
) -> Drafted:
    """TargetFailed where the source cannot be asked, AuthError where the caller may not do this here."""
    quota = await _quota(source)
    found = await asyncio.gather(*(_document(source, setting) for setting in SETTINGS))
    draft = Draft(services.store)
    store = cast(ObjectStore, draft)
    doors = Inside(replace(services, store=store, access=Access(store, services.identity)))
    await doors.create_bucket(scope, caller, bucket, deadline=deadline)
    carried, lost = list[str](), list[str]()

    async def take(name: str, work: Awaitable[object]) -> None:
        try:
            await work
            carried.append(name)
        except (ClientError, MalformedPolicy) as error:
            lost.append(f"{name}: {error}")

    for setting, data in zip(SETTINGS, found, strict=True):
        if isinstance(data, HoldfastError):
            lost.append(f"{setting.name}: cannot be read there ({data})")
        elif data and not setting.operation:
            lost.append(f"{setting.name}: has to be set up here anew")
        elif data:
            document = _MINIO_ONLY.sub(b"", data)
            setting_up = doors.configure(
                scope, caller, setting.operation, bucket, document, deadline=deadline
            )
            await take(setting.name, setting_up)
    if isinstance(quota, HoldfastError):
        lost.append(f"quota: cannot be read there ({quota})")
    elif quota:
        await take("quota", _limit(draft, bucket, quota, deadline))
    return Drafted(draft.buckets[bucket].settings, tuple(carried), tuple(lost))


async def _document(source: Source, setting: Setting) -> bytes | HoldfastError:
    """b"" where nothing is set, or the endpoint does not know of such a thing."""
    answer = await source.bucket.ask("GET", "", ((setting.query, ""),))
    if answer.status == 200:
        return answer.body if all(mark in answer.body for mark in setting.marks) else b""
    return refusal(answer) if answer.status in (401, 403) else b""


async def _quota(source: Source) -> str | HoldfastError:
    """As MinIO, RustFS and Holdfast tell it, who alone have such a thing; S3 does not know of it."""
    try:
        answer = await source.bucket.ask_admin("get-bucket-quota")
    except TargetFailed:
        return ""
    said = _json(answer)
    if answer.status == 200:
        return answer.body.decode() if said.get("quota") or said.get("size") else ""
    if answer.status in (401, 403) and "Code" in said:
        return CodedError("AccessDenied", f"answered {answer.status} {said['Code']}")
    return ""


def _json(answer: Answer) -> dict[str, object]:
    try:
        return msgspec.json.decode(answer.body, type=dict[str, object])
    except msgspec.DecodeError:
        return {}


async def _limit(draft: Draft, bucket: str, said: str, deadline: float) -> None:
    quota = quota_in({"quota.json": said})
    await draft.configure_bucket(
        bucket, lambda settings: set_quota(settings, quota), deadline=deadline
    )


async def is_versioned(source: Source) -> bool:
    """Whether versions are, or were, on there. CodedError says what is wrong with the keys or the bucket."""
    answer = await source.bucket.ask("GET", "", (("versioning", ""),))
    if answer.status in (401, 403, 404):
        raise CodedError("SourceRefuses", f"{source.name} {refusal(answer)}")
    return answer.status == 200 and all(mark in answer.body for mark in SETTINGS[0].marks)
