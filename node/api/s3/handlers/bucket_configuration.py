"""Handlers for bucket configuration documents, which are stored and returned as the client wrote them.

Each subresource has GET, PUT and DELETE handlers. Its `check` rejects anything that Holdfast does not implement.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from xml.etree.ElementTree import Element

import msgspec

from node.api.s3 import bucket_access_rules as rules
from node.api.s3 import cors
from node.api.s3.authorization import authorizer, requester_pays
from node.api.s3.handlers.minio_lifecycle import accept_minio_rules
from node.api.s3.messages import headers as wire
from node.api.s3.messages import xml_schema
from node.api.s3.messages.codec import NAMESPACE
from node.api.s3.messages.xml_bodies import malformed_xml_error
from node.api.s3.messages.xml_schema import Grammar
from node.api.s3.types import Handler, Reply, Request, reply_from_xml, xml_reply
from node.base import limits
from node.base.config.feature_levels import COLD, OLDEST
from node.base.errors import CodedError, NoSuchBucket
from node.base.model import lifecycle_rules, notifications, replication
from node.base.model.grants import ACL
from node.base.model.setting_levels import find_notification_level
from node.base.model.versions import ENABLED, VERSIONING
from node.base.xml_writer import Xml, element, elements
from node.services.buckets import access_log
from node.services.buckets.access_log import LogDestination, PartitionDateSource


def parse_tags(document: Element, max_tags: int, inside: str = "TagSet") -> dict[str, str]:
    """Returns the tags in the document's element `inside`. Raises InvalidTag."""
    found: dict[str, str] = {}
    for tag in document.iterfind(f"{{*}}{inside}/{{*}}Tag"):
        name = xml_schema.first_child_text(tag, "Key")
        if name in found:
            raise CodedError("InvalidTag", "Cannot provide multiple Tags with the same key")
        found[name] = xml_schema.first_child_text(tag, "Value")
    wire.check_tags(found, max_tags)
    return found


def render_tag_elements(tags: Mapping[str, str]) -> list[Xml]:
    return [element("Tag", elements(Key=name, Value=value)) for name, value in tags.items()]


def render_tagging_document(tags: Mapping[str, str]) -> str:
    content = elements(TagSet=render_tag_elements(tags))
    return element("Tagging", content, attributes={"xmlns": NAMESPACE}).markup


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketSubresource:
    """A bucket subresource that is stored as an XML document in the bucket setting `setting`.

    Without a document, GET raises `missing` (code and message) or returns `default` inside the root element. If
    both are set, the default applies until it is deleted. `check_conflicts` raises if the new document conflicts with
    other settings.
    """

    setting: str
    root: str
    grammar: Grammar
    check: Callable[[Element], object]
    missing: tuple[str, str] = ("", "")
    default: Xml | None = None
    check_conflicts: Callable[[Mapping[str, str]], None] = lambda settings: None
    put_status: int = 200  # MinIO always answers 200, and minio-js accepts nothing else
    at_once: bool = False  # no node may keep using cached settings
    derived: Callable[[Element], dict[str, str]] = lambda document: {}  # related settings

    @property
    def get_put_delete_handlers(self) -> tuple[Handler, Handler, Handler]:
        return self.get, self.put, self.delete

    async def get(self, request: Request) -> Reply:
        info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
        text = info.settings.get(self.setting)
        if not text:
            code, message = self.missing
            if code and (text is not None or not self.default):
                raise CodedError(code, message, BucketName=request.bucket)
            return xml_reply(self.root, self.default)
        return reply_from_xml(Xml(text))

    async def put(self, request: Request) -> Reply:
        document = xml_schema.parse_and_validate(request.document, self.root, self.grammar)
        self.check(document)
        text, derived = xml_schema.serialize_document(document), self.derived(document)

        def change(settings: dict[str, str]) -> None:
            _remove_with_derived(settings, self.setting)
            settings[self.setting] = text
            settings.update(derived)
            self.check_conflicts(settings)

        await request.store.configure_bucket(
            request.bucket, change, at_once=self.at_once, deadline=request.deadline
        )
        return Reply(status=200 if request.services.minio_compatible else self.put_status)

    async def delete(self, request: Request) -> Reply:
        def clear(settings: dict[str, str]) -> None:
            settings[self.setting] = ""

        if self.missing[0] and self.default:
            await request.store.configure_bucket(request.bucket, clear, deadline=request.deadline)
        else:
            await remove_bucket_setting(request, self.setting)
        return Reply(status=204)


def _remove_with_derived(settings: dict[str, str], setting: str) -> None:
    for name in [n for n in settings if n == setting or n.startswith(f"{setting}-")]:
        del settings[name]


async def remove_bucket_setting(request: Request, setting: str) -> None:
    """Removes a bucket setting and those derived from it, which are named SETTING-*."""
    change = partial(_remove_with_derived, setting=setting)
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if setting in info.settings:
        await request.store.configure_bucket(request.bucket, change, deadline=request.deadline)


TAGGING_GRAMMAR = {"Tagging": "TagSet", "TagSet": "Tag*", "Tag": "Key Value"}

TAGGING = BucketSubresource(
    setting="tagging",
    root="Tagging",
    grammar=TAGGING_GRAMMAR,
    check=lambda document: parse_tags(document, limits.MAX_BUCKET_TAGS),
    missing=("NoSuchTagSet", "The TagSet does not exist"),
    put_status=204,
)

_BLOCKS = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")


def _check_boolean_flags(document: Element) -> None:
    for flag in document:
        flag.text = (flag.text or "").strip().lower()
        if flag.text not in ("true", "false"):
            raise malformed_xml_error()


PUBLIC_ACCESS_BLOCK = BucketSubresource(
    setting=authorizer.PUBLIC_ACCESS_BLOCK,
    root="PublicAccessBlockConfiguration",
    grammar={"PublicAccessBlockConfiguration": " ".join(f"{name}?" for name in _BLOCKS)},
    check=_check_boolean_flags,
    missing=(
        "NoSuchPublicAccessBlockConfiguration",
        "The public access block configuration was not found",
    ),
)


# ---- ownership ---------------------------------------------------------------------------------------
OWNERSHIPS = (rules.ENFORCED, rules.PREFERRED, rules.WRITER)


def render_ownership_controls(ownership: str) -> str:
    rule = elements(Rule=elements(ObjectOwnership=ownership))
    return element("OwnershipControls", rule, attributes={"xmlns": NAMESPACE}).markup


def acls_disabled_error() -> CodedError:
    return CodedError(
        "InvalidBucketAclWithObjectOwnership",
        "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting",
    )


def _validate_ownership_controls(document: Element) -> None:
    found = [each.text for each in document.iterfind("{*}Rule/{*}ObjectOwnership")]
    if len(found) != 1 or found[0] not in OWNERSHIPS:
        raise malformed_xml_error()


def _reject_acl_if_disabled(settings: Mapping[str, str]) -> None:
    enforced = authorizer.get_object_ownership(settings) == rules.ENFORCED
    if enforced and settings.get(ACL):
        raise acls_disabled_error()


OWNERSHIP = BucketSubresource(
    setting=authorizer.OWNERSHIP,
    root="OwnershipControls",
    grammar={"OwnershipControls": "Rule+", "Rule": "ObjectOwnership"},
    check=_validate_ownership_controls,
    missing=("OwnershipControlsNotFoundError", "The bucket ownership controls were not found"),
    default=elements(Rule=elements(ObjectOwnership=rules.ENFORCED)),
    check_conflicts=_reject_acl_if_disabled,
)

CORS = BucketSubresource(
    setting=authorizer.CORS,
    root="CORSConfiguration",
    grammar=cors.GRAMMAR,
    check=cors.parse_cors_rules,
    missing=("NoSuchCORSConfiguration", "The CORS configuration does not exist"),
)


LIFECYCLE = BucketSubresource(
    setting=lifecycle_rules.LIFECYCLE,
    root="LifecycleConfiguration",
    grammar={
        "LifecycleConfiguration": "Rule+",
        "Rule": "ID? Prefix? Filter? Status Expiration? Transition* NoncurrentVersionTransition* "
        "NoncurrentVersionExpiration? AbortIncompleteMultipartUpload?",
        "Filter": "Prefix? Tag? ObjectSizeGreaterThan? ObjectSizeLessThan? And?",
        "And": "Prefix? Tag* ObjectSizeGreaterThan? ObjectSizeLessThan?",
        "Tag": "Key Value",
        "Expiration": "Date? Days? ExpiredObjectDeleteMarker?",
        "Transition": "Date? Days? StorageClass?",
        "NoncurrentVersionTransition": "NoncurrentDays? StorageClass? NewerNoncurrentVersions?",
        "NoncurrentVersionExpiration": "NoncurrentDays? NewerNoncurrentVersions?",
        "AbortIncompleteMultipartUpload": "DaysAfterInitiation?",
    },
    check=lifecycle_rules.parse_rules,
    missing=("NoSuchLifecycleConfiguration", "The lifecycle configuration does not exist"),
)

_MINIMUM = "x-amz-transition-default-minimum-object-size"
_MINIMA = ("all_storage_classes_128K", "varies_by_storage_class")
_LIFECYCLE_MINIMUM = f"{lifecycle_rules.LIFECYCLE}-minimum"


async def get_lifecycle(request: Request) -> Reply:
    """Returns the lifecycle configuration and the minimum transition size, which clients poll until it matches."""
    reply = await LIFECYCLE.get(request)
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    minimum = info.settings.get(_LIFECYCLE_MINIMUM, _MINIMA[0])
    reply.headers.append((_MINIMUM.encode(), minimum.encode()))
    return reply


async def put_lifecycle(request: Request) -> Reply:
    minimum = request.headers.get(_MINIMUM, _MINIMA[0])
    if minimum not in _MINIMA:
        message = f"{_MINIMUM} must be one of {', '.join(_MINIMA)}"
        raise CodedError("InvalidArgument", message, ArgumentName=_MINIMUM)
    document = xml_schema.parse_and_validate(request.document, LIFECYCLE.root, LIFECYCLE.grammar)
    rules = await accept_minio_rules(request, document)
    for name in {each.storage_class for rule in rules if rule for each in rule.transitions}:
        if name not in request.services.storage_classes:
            raise CodedError(
                "NotImplemented",
                f"The storage class {name[:100]} is not configured in HOLDFAST_STORAGE_CLASSES",
            )
        await request.store.require_feature_level(COLD, deadline=request.deadline)
    kept = replace(LIFECYCLE, derived=lambda _: {_LIFECYCLE_MINIMUM: minimum})
    reply = await kept.put(request)
    reply.headers.append((_MINIMUM.encode(), minimum.encode()))
    return reply


# ---- transfer acceleration: only Suspended is accepted -------------------------------------------
def _reject_transfer_acceleration(document: Element) -> None:
    status = xml_schema.first_child_text(document, "Status", "Suspended")
    if status != "Suspended":
        raise CodedError("NotImplemented", f"Status {status[:100]} is not implemented")


ACCELERATE = BucketSubresource(
    setting="accelerate",
    root="AccelerateConfiguration",
    grammar={"AccelerateConfiguration": "Status?"},
    check=_reject_transfer_acceleration,
)


# ---- Requester Pays ------------------------------------------------------------------------------
def _validate_request_payment(document: Element) -> None:
    payer = xml_schema.first_child_text(document, "Payer")
    if payer not in (requester_pays.REQUESTER, requester_pays.OWNER):
        raise malformed_xml_error()


REQUEST_PAYMENT = BucketSubresource(
    setting=requester_pays.SETTING,
    root="RequestPaymentConfiguration",
    grammar={"RequestPaymentConfiguration": "Payer"},
    check=_validate_request_payment,
    default=elements(Payer=requester_pays.OWNER),
)


async def put_request_payment(request: Request) -> Reply:
    """Sets the payer. Only the bucket owner's account may do so."""
    await request.services.authorizer.require_bucket_owner_account(request)
    return await REQUEST_PAYMENT.put(request)


# ---- access logs -------------------------------------------------------------------------------------
def _parse_log_destination(document: Element) -> LogDestination | None:
    enabled = document.find("{*}LoggingEnabled")
    if enabled is None:
        return None
    if len(enabled.findall("{*}TargetObjectKeyFormat/*")) > 1:
        raise malformed_xml_error("TargetObjectKeyFormat must contain only one format")
    dates = None
    partitioned = enabled.find("{*}TargetObjectKeyFormat/{*}PartitionedPrefix")
    if partitioned is not None:
        source = xml_schema.first_child_text(
            partitioned, "PartitionDateSource", PartitionDateSource.EVENT
        )
        if source not in list(PartitionDateSource):
            raise malformed_xml_error(
                f"PartitionDateSource must be one of {', '.join(PartitionDateSource)}"
            )
        dates = PartitionDateSource(source)
    bucket = xml_schema.first_child_text(enabled, "TargetBucket")
    return LogDestination(bucket, xml_schema.first_child_text(enabled, "TargetPrefix"), dates)


LOGGING = BucketSubresource(
    setting="logging",
    root="BucketLoggingStatus",
    grammar={
        "BucketLoggingStatus": "LoggingEnabled?",
        "LoggingEnabled": "TargetBucket TargetGrants? TargetPrefix TargetObjectKeyFormat?",
        "TargetGrants": xml_schema.REFUSED,
        "TargetObjectKeyFormat": "SimplePrefix? PartitionedPrefix?",
        "PartitionedPrefix": "PartitionDateSource?",
    },
    check=_parse_log_destination,
)


async def find_bucket_owner(request: Request, bucket: str) -> str | None:
    try:
        return (await request.store.head_bucket(bucket, deadline=request.deadline)).owner
    except NoSuchBucket:
        return None


async def put_logging(request: Request) -> Reply:
    """Configures access logging. The target bucket must have the same owner and be writable by the caller."""
    document = xml_schema.parse_and_validate(request.document, LOGGING.root, LOGGING.grammar)
    target = _parse_log_destination(document)
    if target is not None:
        source = await request.store.head_bucket(request.bucket, deadline=request.deadline)
        if await find_bucket_owner(request, target.bucket) != source.owner:
            raise CodedError(
                "InvalidTargetBucketForLogging",
                "The target bucket for logging does not exist or has another owner.",
                TargetBucket=target.bucket,
            )
        if target.dates is not None:
            account = request.services.identity.get_account_id(source.owner)
            place = f"{account}/{request.services.region}/{request.bucket}/"
            target = LogDestination(target.bucket, target.prefix + place, target.dates)
        await request.authorize("s3:PutObject", target.bucket, target.prefix + "log")
        # Only the console's request lacks headers. In a client's own document the name decides, as at AWS.
        if not request.header_list:
            chosen = await request.store.head_bucket(target.bucket, deadline=request.deadline)
            target = msgspec.structs.replace(target, bucket_id=chosen.incarnation)
    setting = {access_log.TARGET: access_log.encode_log_destination(target)}
    return await replace(LOGGING, derived=lambda _: setting).put(request)


NOTIFICATION = BucketSubresource(
    setting=notifications.NOTIFICATION,
    root="NotificationConfiguration",
    grammar={
        "NotificationConfiguration": "TopicConfiguration* QueueConfiguration* CloudFunctionConfiguration* "
        "EventBridgeConfiguration?",
        "TopicConfiguration": "Id? Topic Event+ Filter?",
        "QueueConfiguration": "Id? Queue Event+ Filter?",
        "CloudFunctionConfiguration": "Id? CloudFunction Event+ Filter?",
        "EventBridgeConfiguration": "",
        "Filter": "S3Key?",
        "S3Key": "FilterRule*",
        "FilterRule": "Name? Value?",
    },
    check=notifications.parse_rules,
    at_once=True,
)


def _require_event_target(target: str, configured: frozenset[str]) -> None:
    if target in configured:
        return
    name = target.partition(":")[0]
    arns = [
        f"arn:minio:sqs::{other}"
        if notifications.is_broker(other)
        else f"arn:minio:sqs::{other}:webhook"
        for other in sorted(configured)
        if other.partition(":")[0] == name
    ]
    raise CodedError(
        "InvalidArgument",
        "Unable to validate the following destination configurations: "
        + notifications.describe_missing_target(target)
        + (f"; use {' or '.join(arns)}" if arns else ""),
    )


async def put_notification(request: Request) -> Reply:
    """Configures event notifications. Every destination must be a configured webhook or broker."""
    document = xml_schema.parse_and_validate(
        request.document, NOTIFICATION.root, NOTIFICATION.grammar
    )
    rules, targets = notifications.parse_rules(document), request.services.event_targets
    for rule in rules:
        rule.check_filter_length()
        _require_event_target(rule.choose_target(targets), targets)
    if (level := find_notification_level(rules, targets)) > OLDEST:
        await request.store.require_feature_level(level, deadline=request.deadline)
    notifications.remove_repeated_rules(document)
    request.document = xml_schema.serialize_document(document).encode()
    return await NOTIFICATION.put(request)


# ---- replication -------------------------------------------------------------------------------------
def _require_versioning_enabled(settings: Mapping[str, str]) -> None:
    if settings.get(VERSIONING) != ENABLED:
        raise CodedError(
            "InvalidRequest",
            "Versioning must be 'Enabled' on the bucket to apply a replication configuration",
        )


_STATUS = "Status"
REPLICATION = BucketSubresource(
    setting=replication.REPLICATION,
    root="ReplicationConfiguration",
    grammar={
        "ReplicationConfiguration": "Role Rule+",
        "Rule": "ID? Priority? Prefix? Filter? Status SourceSelectionCriteria? ExistingObjectReplication? "
        "Destination DeleteMarkerReplication? DeleteReplication?",
        "Filter": "Prefix? Tag? And? Not?",
        "And": "Prefix? Tag* Not?",
        "Not": "Prefix? Tag? Or?",
        "Or": "Prefix* Tag*",
        "Tag": "Key Value",
        "SourceSelectionCriteria": "SseKmsEncryptedObjects? ReplicaModifications?",
        "SseKmsEncryptedObjects": _STATUS,
        "ReplicaModifications": _STATUS,
        "ExistingObjectReplication": _STATUS,
        "Destination": "Bucket Account? StorageClass? AccessControlTranslation? EncryptionConfiguration? "
        "ReplicationTime? Metrics?",
        "AccessControlTranslation": "Owner",
        "EncryptionConfiguration": "ReplicaKmsKeyID? UseSourceMultiRegionKey?",
        "UseSourceMultiRegionKey": _STATUS,
        "ReplicationTime": "Status Time",
        "Time": "Minutes?",
        "Metrics": "Status EventThreshold?",
        "EventThreshold": "Minutes?",
        "DeleteMarkerReplication": "Status?",
        "DeleteReplication": _STATUS,  # MinIO's extension
    },
    check=replication.parse_rules,
    check_conflicts=_require_versioning_enabled,
    at_once=True,
    missing=(
        "ReplicationConfigurationNotFoundError",
        "The replication configuration was not found",
    ),
)
