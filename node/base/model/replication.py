"""Parses a bucket's ReplicationConfiguration and tracks the replication status of versions.

The record that commits a new version also marks it as pending, so a crash cannot separate the two. A destination is
"TARGET/BUCKET": the operator defines remote targets and their credentials, and the bucket's owner chooses among
them. Replicas are not replicated further, so two clusters can replicate to each other.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from urllib.parse import parse_qsl, urlencode
from xml.etree.ElementTree import Element

import msgspec
from defusedxml.ElementTree import fromstring

from iam.sized_cache import parsed_text_cache
from node.base.errors import CodedError
from node.base.model.config_xml import child_text, invalid_argument_error, malformed_xml_error
from node.base.model.encryption import METHOD, SseMethod
from node.base.model.replication_findings import Findings
from node.base.model.versions import NULL, NULL_SORT_KEY, NULL_SUFFIX, sort_key_timestamp_us
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind

MAX_REPLICA_CLOCK_SKEW_S = 86400.0  # how far in the future a replica's timestamp may be
# Key of the configuration in bucket settings, and of the status in a record's annotations.
REPLICATION = "replication"
MAX_RULES = 1000
DEFAULT_TARGET = "default"  # for an ARN that names no target
REPLICA_HEADER = "x-holdfast-replica"  # carries the id and time of a replicated version
LATE = " late"  # suffix of the version in an event: newer versions may have arrived first
_ARRIVING = "replica"  # annotation with the content of REPLICA_HEADER, until the commit
_IS_REPLICA = "is_replica"  # annotation of a replica that has destinations of its own
_EXACT = " exact"
_MAX_IDS = 8  # for each destination, which stores a version again each time that it is resent
_REMOTE_IDS = "replica_ids"  # annotation: the ids that destinations assigned to the version
_BUCKET = re.compile(
    r"arn:[a-z-]+:s3:([A-Za-z0-9_-]{0,80}):[0-9]*:([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])"
)


class ReplicationState(StrEnum):
    """The values of x-amz-replication-status."""

    PENDING = "PENDING"
    COMPLETED = "COMPLETED"
    FAILED = "FAILED"
    REPLICA = "REPLICA"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationFilter:
    """Selects the versions that a rule applies to."""

    prefix: str = ""
    tags: frozenset[tuple[str, str]] = frozenset()
    not_prefixes: tuple[str, ...] = ()
    not_tags: frozenset[tuple[str, str]] = frozenset()

    @property
    def uses_tags(self) -> bool:
        return bool(self.tags or self.not_tags)

    def matches_key(self, key: str) -> bool:
        return key.startswith(self.prefix) and not key.startswith(self.not_prefixes)

    def matches(self, key: str, record: Record) -> bool:
        if record.kind != RecordKind.OBJECT and self.uses_tags:
            return False  # a delete marker has no tags
        if not self.matches_key(key):
            return False
        return self.tags <= record.tags.items() and self.not_tags.isdisjoint(record.tags.items())


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationRule:
    """An enabled replication rule."""

    destination: str
    filter: ReplicationFilter
    priority: int = 0
    markers: bool = False  # replicate delete markers
    kms: bool = False  # replicate SSE-KMS objects
    existing: bool = False  # replicate objects that predate the rule
    modifications: bool = False  # replicate changes that clients make to replicas
    deletes: bool = False  # replicate deletes by version id

    def should_replicate(self, record: Record) -> bool:
        """Returns whether the rule replicates a version that matches its filter."""
        if record.kind != RecordKind.OBJECT:
            return self.markers
        return self.kms or record.system.get(METHOD) != SseMethod.KMS


@parsed_text_cache(256)
def parse_stored_rules(text: str) -> tuple[ReplicationRule, ...]:
    """Returns the enabled rules of a stored configuration, highest priority first."""
    return parse_rules(fromstring(text))


@parsed_text_cache(256)
def parse_stored_destinations(text: str) -> tuple[str, ...]:
    """Returns the destinations of a stored configuration, including those of disabled rules."""
    rules = (_parse_rule(element)[1] for element in fromstring(text).findall("{*}Rule"))
    return tuple(sorted({rule.destination for rule in rules}))


def needs_two_way_support(document: Element) -> bool:
    """Returns whether a rule, even a disabled one, has an option that release 0.3.0 refuses or ignores."""
    rules = (_parse_rule(element)[1] for element in document.findall("{*}Rule"))
    return any(rule.modifications or rule.deletes for rule in rules)


def parse_rules(document: Element) -> tuple[ReplicationRule, ...]:
    """Validates and parses a configuration. Raises CodedError if a rule is invalid or unsupported."""
    elements = document.findall("{*}Rule")
    if len(elements) > MAX_RULES:
        raise invalid_argument_error(f"There cannot be more than {MAX_RULES} replication rules")
    ids = [text for element in elements if (text := child_text(element, "ID"))]
    if len(set(ids)) < len(ids):
        raise invalid_argument_error("Rule Id must be unique")
    found = [_parse_rule(element) for element in elements]
    ranks = [(rule.destination, rule.priority) for _on, rule, newer in found if newer]
    if len(set(ranks)) < len(ranks):
        raise invalid_argument_error(
            "Rules for the same destination must have different priorities"
        )
    rules = [rule for is_on, rule, _newer in found if is_on]
    return tuple(sorted(rules, key=lambda rule: -rule.priority))


def _parse_rule(element: Element) -> tuple[bool, ReplicationRule, bool]:
    """Returns whether the rule is enabled, the rule, and whether it uses the newer schema with a Filter."""
    _reject_unsupported_options(element)
    match = _BUCKET.fullmatch(child_text(element, "Destination/{*}Bucket"))
    if match is None:
        raise invalid_argument_error(
            "The destination bucket is not well formed: write arn:aws:s3:TARGET::BUCKET, where the server "
            "has TARGET in HOLDFAST_REPLICATION_TARGETS"
        )
    filter_element = element.find("{*}Filter")
    markers = _is_status_enabled(element, "DeleteMarkerReplication")
    if filter_element is None:
        about = ReplicationFilter(prefix=element.findtext("{*}Prefix") or "")
        markers = markers or element.find("{*}DeleteMarkerReplication") is None
    else:
        _check_filter_schema(element, filter_element)
        about = _parse_filter(filter_element)
    if markers and about.uses_tags:
        raise _invalid_request_error(
            "Delete marker replication is not supported if any Tag filter is specified"
        )
    rule = ReplicationRule(
        destination=f"{match[1] or DEFAULT_TARGET}/{match[2]}",
        filter=about,
        priority=_parse_priority(element),
        markers=markers,
        kms=_is_status_enabled(element, "SourceSelectionCriteria/{*}SseKmsEncryptedObjects"),
        existing=_is_status_enabled(element, "ExistingObjectReplication"),
        modifications=_is_status_enabled(
            element, "SourceSelectionCriteria/{*}ReplicaModifications"
        ),
        deletes=_is_status_enabled(element, "DeleteReplication"),
    )
    return _is_status_enabled(element), rule, filter_element is not None


def _parse_filter(filter_element: Element) -> ReplicationFilter:
    wanted = _find_child_or_self(filter_element, "And")
    excluded = wanted.find("{*}Not")
    unwanted = Element("Not") if excluded is None else _find_child_or_self(excluded, "Or")
    prefixes = (prefix.text or "" for prefix in unwanted.findall("{*}Prefix"))
    return ReplicationFilter(
        prefix=wanted.findtext("{*}Prefix") or "",
        tags=_parse_tags(wanted),
        not_prefixes=tuple(filter(None, prefixes)),
        not_tags=_parse_tags(unwanted),
    )


def _check_filter_schema(element: Element, filter_element: Element) -> None:
    for name in ("Priority", "DeleteMarkerReplication"):
        if element.find(f"{{*}}{name}") is None:
            raise _invalid_request_error(f"{name} must be specified for a rule with a Filter")
    if len(filter_element) > 1:
        raise malformed_xml_error("A Filter must have only one of Prefix, Tag, And and Not")


def _find_child_or_self(element: Element, name: str) -> Element:
    found = element.find(f"{{*}}{name}")
    return element if found is None else found


def _parse_tags(element: Element) -> frozenset[tuple[str, str]]:
    return frozenset(
        (tag.findtext("{*}Key") or "", tag.findtext("{*}Value") or "")
        for tag in element.findall("{*}Tag")
    )


def _reject_unsupported_options(element: Element) -> None:
    for path, name in (
        ("Destination/{*}ReplicationTime", "ReplicationTime"),
        ("Destination/{*}Metrics", "Metrics"),
    ):
        if _is_status_enabled(element, path):
            raise CodedError("NotImplemented", f"{name} is not implemented")
    for name in ("AccessControlTranslation", "EncryptionConfiguration"):
        if element.find(f"{{*}}Destination/{{*}}{name}") is not None:
            raise CodedError(
                "NotImplemented", f"{name} is not implemented: the destination's own settings apply"
            )
    if child_text(element, "Destination/{*}StorageClass") not in ("", "STANDARD"):
        raise CodedError("NotImplemented", "Only the storage class STANDARD is implemented")


def _is_status_enabled(element: Element, path: str = "") -> bool:
    """Returns whether the Status below `path` (Disabled if absent), or else the rule's own, is Enabled."""
    text = (
        (child_text(element, f"{path}/{{*}}Status") or "Disabled")
        if path
        else child_text(element, "Status")
    )
    if text not in ("Enabled", "Disabled"):
        raise malformed_xml_error("Status must be Enabled or Disabled")
    return text == "Enabled"


def _parse_priority(element: Element) -> int:
    text = child_text(element, "Priority") or "0"
    if not re.fullmatch(r"[0-9]{1,9}", text):
        raise malformed_xml_error("Priority must be a number")
    return int(text)


def _invalid_request_error(message: str) -> CodedError:
    return CodedError("InvalidRequest", message)


def find_destinations(settings: Mapping[str, str], key: str, record: Record) -> list[str]:
    """Returns the destinations of a version. For each, the matching rule with the highest priority decides."""
    if REPLICATION not in settings or record.system.get(METHOD) == SseMethod.CUSTOMER:
        return []  # the cluster cannot decrypt SSE-C objects
    found: dict[str, bool] = {}
    for rule in parse_stored_rules(settings[REPLICATION]):
        if rule.filter.matches(key, record):
            found.setdefault(rule.destination, rule.should_replicate(record))
    return [destination for destination, wanted in found.items() if wanted]


def find_deciding_rules(
    settings: Mapping[str, str], key: str, record: Record
) -> dict[str, ReplicationRule]:
    """Returns the rule for a change or a deletion of a stored version, by destination.

    A destination that the version was sent to keeps its rule, although the version's tags no longer match it.
    """
    rules = parse_stored_rules(settings[REPLICATION]) if REPLICATION in settings else ()
    found: dict[str, ReplicationRule] = {}
    for rule in rules:
        if rule.filter.matches(key, record):
            found.setdefault(rule.destination, rule)
    for name in destination_states(record).keys() - found.keys():
        for rule in rules:
            if rule.destination == name and rule.filter.matches_key(key):
                found.setdefault(name, rule)
    return found


def destination_states(record: Record) -> dict[str, ReplicationState]:
    """Returns the state by destination, or {} for a version that was never marked."""
    text = record.system.get(REPLICATION, "")
    if not text or text == ReplicationState.REPLICA:
        return {}
    pairs = (item.rpartition("=") for item in text.split(" "))
    return {destination: ReplicationState(state) for destination, _, state in pairs}


def is_replica(record: Record) -> bool:
    """Returns whether the version came from another cluster."""
    return (
        record.system.get(REPLICATION) == ReplicationState.REPLICA or _IS_REPLICA in record.system
    )


def replication_status(record: Record) -> str:
    """Returns the value of x-amz-replication-status, or ""."""
    if is_replica(record):
        return ReplicationState.REPLICA.value
    found = destination_states(record).values()
    for state in (ReplicationState.FAILED, ReplicationState.PENDING, ReplicationState.COMPLETED):
        if state in found:
            return state
    return record.system.get(REPLICATION, "")


def with_destination_states(record: Record, changes: Mapping[str, ReplicationState]) -> Record:
    text = " ".join(
        f"{name}={state}" for name, state in (destination_states(record) | dict(changes)).items()
    )
    origin = {_IS_REPLICA: "1"} if is_replica(record) else {}
    return records.replace(record, system={**record.system, **origin, REPLICATION: text})


def without_destination_state(record: Record, destination: str) -> Record:
    """Returns a replica as if it had never been marked for the destination."""
    states = destination_states(record).items()
    text = " ".join(f"{name}={state}" for name, state in states if name != destination)
    system = {**record.system, REPLICATION: text or ReplicationState.REPLICA.value}
    return records.replace(record, system=system)


def version_ids_by_destination(record: Record) -> dict[str, str]:
    """Returns the id of the last copy at each destination that assigns its own ids."""
    return dict(parse_qsl(record.system.get(_REMOTE_IDS, "")))


def all_version_ids_at(record: Record, destination: str) -> tuple[str, ...]:
    """Returns the ids of the copies at a destination, oldest first."""
    pairs = parse_qsl(record.system.get(_REMOTE_IDS, ""))
    return tuple(version_id for name, version_id in pairs if name == destination)


def with_destination_version_id(record: Record, destination: str, version_id: str) -> Record:
    if not version_id:
        return record
    others = [one for one in parse_qsl(record.system.get(_REMOTE_IDS, "")) if one[0] != destination]
    ids = [
        *(one for one in all_version_ids_at(record, destination) if one != version_id),
        version_id,
    ]
    text = urlencode([*others, *((destination, one) for one in ids[-_MAX_IDS:])])
    return records.replace(record, system={**record.system, _REMOTE_IDS: text})


def mark_replication_pending(record: Record, settings: Mapping[str, str], key: str) -> Record:
    """Marks a new version as pending for its destinations, unless it already has a replication status."""
    if REPLICATION in record.system:
        return record
    wanted = find_destinations(settings, key, record)
    return (
        with_destination_states(record, dict.fromkeys(wanted, ReplicationState.PENDING))
        if wanted
        else record
    )


# Annotates delete markers that lifecycle rules create: the destination has its own lifecycle rules.
NOT_REPLICATED = ""
LOCAL_ONLY = {REPLICATION: NOT_REPLICATED}


@dataclass(frozen=True, slots=True)
class ReplicaOrigin:
    """The version id and modification time that a replicated version keeps from its source.

    `exact` marks a migrated version: a null version stays null (`version_id` is then its sort key), and the
    bucket's default retention does not apply.
    """

    version_id: str
    mtime_ns: int
    exact: bool = False

    def __str__(self) -> str:
        return f"{self.version_id} {self.mtime_ns}" + (_EXACT if self.exact else "")

    @property
    def version_id_or_null(self) -> str:
        return NULL if self.version_id.endswith(NULL_SUFFIX) else self.version_id

    def check_clock_skew(self, now_s: float) -> None:
        """Raises InvalidArgument for a timestamp in the future, which later versions could never supersede."""
        latest_s = max(sort_key_timestamp_us(self.version_id) / 1e6, self.mtime_ns / 1e9)
        check_not_in_future(latest_s, now_s)


def check_not_in_future(time_s: float, now_s: float) -> None:
    if time_s > now_s + MAX_REPLICA_CLOCK_SKEW_S:
        raise invalid_argument_error(
            "The version's timestamp is in the future. Check that the clocks of both "
            "clusters are synchronized."
        )


def parse_replica_header(text: str) -> ReplicaOrigin:
    """Parses REPLICA_HEADER. Raises InvalidArgument."""
    match = re.fullmatch(r"([0-9a-f]{48}) ([0-9]{1,19})", text)
    if match is None:
        raise invalid_argument_error(
            f"{REPLICA_HEADER} must contain a version id and a time in nanoseconds"
        )
    return ReplicaOrigin(match[1], int(match[2]))


def replica_origin_to_metadata(replica: ReplicaOrigin) -> dict[str, str]:
    """Returns the annotations for an incoming version or upload. A migrated version may be replicated further."""
    own = {} if replica.exact else {REPLICATION: ReplicationState.REPLICA.value}
    return {_ARRIVING: str(replica), **own}


def replica_origin_of(record: Record) -> ReplicaOrigin | None:
    """Returns the replica information of an uncommitted record with `replica_origin_to_metadata`."""
    text = record.system.get(_ARRIVING)
    if not text:
        return None
    version_id, mtime_ns, *exact = text.split(" ")
    return ReplicaOrigin(version_id, int(mtime_ns), exact=bool(exact))


def with_replica_origin(record: Record, replica: ReplicaOrigin) -> Record:
    system = {n: text for n, text in record.system.items() if n not in (_ARRIVING, NULL_SORT_KEY)}
    version_id = replica.version_id
    if replica.version_id_or_null == NULL:
        version_id, system[NULL_SORT_KEY] = "", version_id.removesuffix(NULL_SUFFIX)
    return records.replace(record, version_id=version_id, mtime_ns=replica.mtime_ns, system=system)


class ResyncProgress(msgspec.Struct, frozen=True):
    """The stored progress of a resync scan of one bucket, which resumes after `version` of `key`.

    Times are wall-clock, and 0 until reached. `everything` includes failed versions and those that predate the
    rules. `seen` and `lined_up` count the versions scanned and queued. `repeats` means that a migration may have
    copied versions behind the cursor.

    A scan is also a comparison, with `content` of the bytes too. `findings` covers the keys before the cursor, by
    destination; it is None if the comparison has to begin at the first key, because a node of 0.3.0 has dropped it.
    A resync that has queued versions sets `queued_s`, waits for them, and ends with a pass that only compares.
    """

    begun_s: float = 0.0
    everything: bool = False
    key: str = ""
    version: str = ""
    seen: int = 0
    lined_up: int = 0
    finished_s: float = 0.0
    repeats: bool = False
    content: bool = False
    findings: dict[str, Findings] | None = None
    pass_begun_s: float = 0.0
    known_failures: dict[str, int] = {}  # `new_failures` of each report when the pass began
    queued_s: float = 0.0
    retry_s: float = 0.0  # when to repeat a finished scan whose comparison was incomplete
    retry_resync: bool = False

    @property
    def is_running(self) -> bool:
        return self.begun_s > 0 and not self.finished_s
