"""Parses a bucket's NotificationConfiguration and builds event messages.

A queue in the configuration refers to a target, a webhook or broker, that the operator has defined. Bucket owners
choose among those, so they cannot make the nodes call arbitrary addresses.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from urllib.parse import quote_plus, unquote_plus
from xml.etree.ElementTree import Element

import msgspec
from defusedxml.ElementTree import fromstring

from iam.model import canonical_id
from iam.sized_cache import parsed_text_cache
from node.base.config.brokers import KINDS, TARGET_NAME
from node.base.errors import CodedError
from node.base.limits import MAX_KEY_BYTES
from node.base.model.buckets import BucketInfo
from node.base.model.config_xml import child_text, invalid_argument_error
from node.base.model.event_names import (
    EXPIRED,
    KNOWN,
    TAG_AND_LIFECYCLE_NAMES,
    is_removal,
    matches_event_name,
)
from node.base.model.minio_events import (
    SOURCE,
    MinioEventFormat,
    encode_webhook_key,
    format_event_time,
)
from node.base.model.minio_events import RequestOrigin as RequestOrigin
from node.base.model.versions import client_visible_id
from node.base.protocol.record import Record, RecordKind

NOTIFICATION = "notification"  # the bucket's setting
MAX_RULES = 100
# AWS names itself as the origin of an expiration, and receivers test for that.
LIFECYCLE_ORIGIN = RequestOrigin(principal="s3.amazonaws.com", address="s3.amazonaws.com")
_QUEUE = re.compile(rf"arn:[a-z-]+:sqs:[A-Za-z0-9_-]*:[0-9]*:({TARGET_NAME})")
_QUEUE_OF_MINIO = re.compile(
    rf"arn:(?:minio|rustfs):sqs:[A-Za-z0-9_-]*:({TARGET_NAME}):(webhook|{'|'.join(KINDS)})"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NotificationRule:
    """A notification rule (QueueConfiguration): which events and keys are sent to which target."""

    rule_id: str
    target: str  # a webhook's name, or NAME:KIND of a broker
    events: tuple[str, ...]
    prefix: str = ""
    suffix: str = ""

    def matches(self, event: str, key: str, *, as_minio: bool = False) -> bool:
        """Returns whether the rule matches the key and an event such as ObjectCreated:Put."""
        return (
            matches_event_name(self.events, event, as_minio=as_minio)
            and any(
                matches_wildcard(f"{form}*", key)
                for form in _literal_and_url_decoded_forms(self.prefix)
            )
            and any(
                matches_wildcard(f"*{form}", key)
                for form in _literal_and_url_decoded_forms(self.suffix)
            )
        )

    def choose_target(self, configured: Collection[str]) -> str:
        """In 0.3.0, arn:minio:sqs::1:kafka means a webhook named kafka. Without that broker, it still does."""
        name, _, kind = self.target.partition(":")
        means_webhook = name.isdigit() and kind in configured and self.target not in configured
        return kind if means_webhook else self.target

    @property
    def reports_reads(self) -> bool:
        return any(event.startswith("s3:ObjectAccessed:") for event in self.events)

    @property
    def names_tag_or_lifecycle_events(self) -> bool:
        return not TAG_AND_LIFECYCLE_NAMES.isdisjoint(self.events)

    def check_filter_length(self) -> None:
        """Raises InvalidArgument for a filter that no key can match."""
        for value in (self.prefix, self.suffix):
            if all(
                len(form.replace("*", "").encode()) > MAX_KEY_BYTES
                for form in _literal_and_url_decoded_forms(value)
            ):
                raise invalid_argument_error(
                    f"A filter value cannot be longer than a key: {MAX_KEY_BYTES} bytes"
                )


def is_broker(target: str) -> bool:
    return ":" in target


def describe_missing_target(target: str) -> str:
    if is_broker(target):
        return f"the broker {target} is not in HOLDFAST_EVENT_BROKERS"
    return f"the webhook {target} is not in HOLDFAST_WEBHOOKS"


def _literal_and_url_decoded_forms(value: str) -> set[str]:
    """Returns the readings of a filter value: literal, as MinIO takes it, and URL-encoded, as AWS does."""
    return {value, unquote_plus(value)}


def matches_wildcard(pattern: str, key: str) -> bool:
    """Returns whether the key matches a pattern with at least one `*`, which stands for any characters."""
    first, *middle, last = pattern.split("*")
    if not key.startswith(first):
        return False
    position = len(first)
    for piece in middle:
        position = key.find(piece, position)
        if position < 0:
            return False
        position += len(piece)
    return key.endswith(last, position)


class NotificationEvent(msgspec.Struct, frozen=True, array_like=True):
    """A bucket notification for one target. `order` grows with each write of a key; `record` is its JSON."""

    target: str
    bucket: str
    key: str
    order: str
    time_s: float
    record: str
    size_bytes: int = 0  # that replication will upload; only a hint, which 0.3.0 ignores and drops

    @property
    def deduplication_key(self) -> tuple[str, str, str, str]:
        return self.target, self.bucket, self.key, self.order

    @property
    def path(self) -> str:
        return f"{self.bucket}/{self.key}"

    @property
    def body(self) -> bytes:
        """The request body or message, in the format that the record got when it was queued."""
        record = msgspec.json.decode(self.record)
        envelope = {}
        if record.get("eventSource") == SOURCE:
            envelope = {"EventName": record["eventName"], "Key": self.path}
        return msgspec.json.encode({**envelope, "Records": [record]})


@parsed_text_cache(256)
def parse_stored_rules(text: str) -> tuple[NotificationRule, ...]:
    """Parses a stored configuration, which was validated when it was written."""
    return parse_rules(fromstring(text))


def parse_rules(document: Element) -> tuple[NotificationRule, ...]:
    """Validates and parses a configuration. Raises CodedError if a rule is invalid or unsupported."""
    elements = document.findall("{*}QueueConfiguration")
    if len(elements) < len(document):
        raise CodedError(
            "NotImplemented",
            "Only QueueConfiguration is implemented: its queues are the webhooks and brokers of this server",
        )
    if len(elements) > MAX_RULES:
        raise invalid_argument_error(
            f"There cannot be more than {MAX_RULES} notification configurations"
        )
    rules = tuple(_parse_rule(element) for element in elements)
    ids = [rule.rule_id for rule in rules if rule.rule_id]
    if len(set(ids)) < len(ids):
        raise invalid_argument_error("Configurations must have different IDs")
    return rules


def remove_repeated_rules(document: Element) -> None:
    """Removes each rule without an id that repeats an earlier one.

    `mc event add --ignore-existing` leaves that to the server, so a set-up script would add a rule at every start.
    """
    seen = set()
    for element, rule in zip(list(document), parse_rules(document), strict=True):
        meaning = rule.target, frozenset(rule.events), rule.prefix, rule.suffix
        if meaning in seen and not rule.rule_id:
            document.remove(element)
        seen.add(meaning)


def parse_target(arn: str) -> str:
    if queue := _QUEUE_OF_MINIO.fullmatch(arn):
        return f"{queue[1]}:{queue[2]}".removesuffix(":webhook")
    if queue := _QUEUE.fullmatch(arn):
        return queue[1]
    raise invalid_argument_error(
        "The ARN is not well formed: write arn:aws:sqs:REGION:ACCOUNT:WEBHOOK, or for a broker "
        f"arn:minio:sqs::NAME:KIND, where KIND is one of {', '.join(KINDS)}"
    )


def _parse_rule(element: Element) -> NotificationRule:
    target = parse_target(child_text(element, "Queue"))
    events = tuple((event.text or "").strip() for event in element.findall("{*}Event"))
    for event in events:
        if event not in KNOWN:
            raise CodedError("NotImplemented", f"The event {event[:100]} is not implemented")
    ends = {"prefix": "", "suffix": ""}
    given = set()
    for item in element.findall("{*}Filter/{*}S3Key/{*}FilterRule"):
        name = child_text(item, "Name").lower()
        if name not in ends or name in given:
            raise invalid_argument_error(
                "A filter can have at most one prefix rule and one suffix rule"
            )
        given.add(name)
        ends[name] = item.findtext("{*}Value") or ""
    return NotificationRule(rule_id=child_text(element, "Id"), target=target, events=events, **ends)


def removal_event_name(delete_result: Record, version: str = "") -> str:
    """Returns the event name of a delete. `delete_result` is what ObjectStore.delete returned for `version`."""
    marked = delete_result.kind == RecordKind.MARKER and not version
    return "ObjectRemoved:DeleteMarkerCreated" if marked else "ObjectRemoved:Delete"


def is_permanent_version_delete(event: str, record: Record) -> bool:
    return event in ("ObjectRemoved:Delete", EXPIRED) and record.kind != RecordKind.TOMBSTONE


def is_noncurrent(record: Record) -> bool:
    """Noncurrent versions are stored in the system bucket, which has no generation."""
    return not record.bucket_generation


def make_sequencer(event: str, record: Record, current_epoch: bytes = b"") -> str:
    """Returns a value that grows with each write of a key. A deleted version's sorts after that of its creation.

    A noncurrent version has a record of its own, whose epochs start again. Its events are therefore placed behind
    `current_epoch`, which the key's current record had after the change.
    """
    own = record.epoch.hex().upper() + ("1" if is_permanent_version_delete(event, record) else "")
    return f"{current_epoch.hex().upper()}0{own}" if current_epoch else own


def build_events(
    info: BucketInfo,
    key: str,
    event: str,
    record: Record,
    origin: RequestOrigin,
    now_s: float,
    minio: MinioEventFormat | None = None,
    current_epoch: bytes = b"",
    configured: Collection[str] = (),
) -> Iterator[NotificationEvent]:
    """Yields one event for each target with a matching rule, in AWS's format unless `minio` is given.

    `record` is the record that was written or read, or the version that was permanently deleted. For
    `current_epoch`, see `make_sequencer`, and for `configured`, `NotificationRule.choose_target`.
    """
    order = sequencer = make_sequencer(event, record, current_epoch)
    if event.startswith("ObjectAccessed:"):
        order += (
            f"0{origin.request_id}"  # each read is an event, between the creation and the deletion
        )
    notified: set[str] = set()
    for rule in parse_stored_rules(info.settings[NOTIFICATION]):
        target = rule.choose_target(configured)
        if target in notified or not rule.matches(event, key, as_minio=minio is not None):
            continue
        notified.add(target)
        facts = event, record, origin, now_s, sequencer
        if minio is None:
            entry = msgspec.json.encode(_build_event_record(info, key, *facts, rule.rule_id))
        else:
            entry = minio.build_record(info.name, encode_webhook_key(key), *facts)
        yield NotificationEvent(target, info.name, key, order, now_s, entry.decode())


def _build_event_record(
    info: BucketInfo,
    key: str,
    event: str,
    record: Record,
    origin: RequestOrigin,
    now_s: float,
    order: str,
    rule_id: str,
) -> dict[str, object]:
    """Returns an event record in AWS's message structure 2.5."""
    about: dict[str, object] = {"key": quote_plus(key, safe="/")}
    if not is_removal(event):
        about |= {"size": record.size, "eTag": record.etag}
    if record.version_id:
        about["versionId"] = client_visible_id(record)
    return {
        "eventVersion": "2.5",
        "eventSource": "aws:s3",
        "awsRegion": info.region or "us-east-1",
        "eventTime": format_event_time(now_s),
        "eventName": event,
        "userIdentity": {"principalId": origin.principal},
        "requestParameters": {"sourceIPAddress": origin.address},
        "responseElements": {"x-amz-request-id": origin.request_id, "x-amz-id-2": origin.host_id},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": rule_id,
            "bucket": {
                "name": info.name,
                "ownerIdentity": {"principalId": canonical_id(info.owner)},
                "arn": f"arn:aws:s3:::{info.name}",
            },
            "object": {**about, "sequencer": order},
        },
    }
