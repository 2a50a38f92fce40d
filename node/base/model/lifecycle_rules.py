"""Parses lifecycle rules and computes when objects, versions and uploads expire or transition."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from xml.etree.ElementTree import Element, SubElement, tostring

from defusedxml.ElementTree import fromstring

from iam.sized_cache import parsed_text_cache
from node.base.errors import CodedError
from node.base.limits import MAX_LIFECYCLE_RULES
from node.base.model.config_xml import child_text, invalid_argument_error, malformed_xml_error

MAX_NEWER_VERSIONS = 100  # upper limit of NewerNoncurrentVersions
LIFECYCLE = "lifecycle"  # the bucket's setting
DAY_NS = 86_400 * 1_000_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Transition:
    """A transition to another storage class: by age or date, or by the time since a version became noncurrent."""

    storage_class: str
    days: int = 0
    date_ns: int | None = None
    is_noncurrent: bool = False
    newest_kept: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LifecycleRule:
    """One lifecycle rule. None means not specified. `above` and `below` are exclusive size limits in bytes."""

    rule_id: str
    prefix: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    above: int | None = None
    below: int | None = None
    days: int | None = None
    date_ns: int | None = None
    expired_markers: bool = False  # ExpiredObjectDeleteMarker
    noncurrent_days: int | None = None  # 0: as soon as `newest_kept` newer ones exist
    newest_kept: int = 0  # NewerNoncurrentVersions
    upload_days: int | None = None
    transitions: tuple[Transition, ...] = ()

    def matches(self, key: str, size: int, tags: Mapping[str, str]) -> bool:
        return (
            key.startswith(self.prefix)
            and (self.above is None or size > self.above)
            and (self.below is None or size < self.below)
            and all(tags.get(name) == value for name, value in self.tags)
        )

    def expiration_ns(self, since_ns: int, day_ns: int) -> int | None:
        """Returns when an object written at `since_ns` expires, or None."""
        if self.date_ns is not None:
            return self.date_ns
        return None if self.days is None else action_due_ns(since_ns, self.days, day_ns)

    def is_noncurrent_version_due(
        self, since_ns: int, newer: int, now_ns: int, day_ns: int
    ) -> bool:
        """Returns whether a version expires that became noncurrent at `since_ns`, before `newer` others did."""
        days = self.noncurrent_days
        if days is None or newer < self.newest_kept:
            return False
        return days == 0 or action_due_ns(since_ns, days, day_ns) <= now_ns

    @property
    def filters_by_prefix_only(self) -> bool:
        return not self.tags and self.above is None and self.below is None

    @property
    def acts_on_noncurrent_versions(self) -> bool:
        return self.noncurrent_days is not None or any(t.is_noncurrent for t in self.transitions)

    @property
    def expires_versions(self) -> bool:
        ages = (self.days, self.date_ns, self.noncurrent_days)
        return self.expired_markers or ages != (None, None, None)

    @property
    def acts_on_versions(self) -> bool:
        """False for a rule that only aborts uploads."""
        return self.expires_versions or bool(self.transitions)


def merge_prefixes(prefixes: Iterable[str]) -> list[str]:
    """Returns the prefixes in listing order, without those that a shorter one covers."""
    merged: list[str] = []
    for prefix in sorted(prefixes):
        if not merged or not prefix.startswith(merged[-1]):
            merged.append(prefix)
    return merged


def action_due_ns(since_ns: int, days: int, day_ns: int) -> int:
    """Returns the first midnight UTC that is at least `days` after `since_ns`."""
    return -(-(since_ns + days * day_ns) // day_ns) * day_ns


def earliest_expiration(
    rules: tuple[LifecycleRule, ...],
    key: str,
    size: int,
    tags: Mapping[str, str],
    mtime_ns: int,
    day_ns: int = DAY_NS,
) -> tuple[int, str] | None:
    """Returns the time and rule id of a current version's earliest expiration, or None."""
    ends = [
        (end, rule.rule_id)
        for rule in rules
        if rule.matches(key, size, tags)
        and (end := rule.expiration_ns(mtime_ns, day_ns)) is not None
    ]
    return min(ends, default=None)


def find_due_transition_class(
    rules: tuple[LifecycleRule, ...],
    key: str,
    size: int,
    tags: Mapping[str, str],
    since_ns: int,
    now_ns: int,
    *,
    older: int | None = None,
    day_ns: int = DAY_NS,
) -> str:
    """Returns the storage class of the latest transition that is due, or "".

    `older` is the number of newer noncurrent versions, or None for the current version. `since_ns` is when the
    version was written or became noncurrent.
    """
    due = [
        (when, each.storage_class)
        for rule in rules
        if rule.matches(key, size, tags)
        for each in rule.transitions
        if each.is_noncurrent == (older is not None) and (older or 0) >= each.newest_kept
        for when in (
            each.date_ns
            if each.date_ns is not None
            else action_due_ns(since_ns, each.days, day_ns),
        )
        if when <= now_ns
    ]
    return max(due, default=(0, ""))[1]


@parsed_text_cache(256)
def parse_stored_rules(text: str) -> tuple[LifecycleRule, ...]:
    """Returns the enabled rules of a stored configuration, which was validated when it was written."""
    return tuple(rule for rule in parse_rules(fromstring(text)) if rule is not None)


def parse_rules(document: Element) -> tuple[LifecycleRule | None, ...]:
    """Returns every rule, with None for disabled ones. Raises CodedError if one is invalid or unsupported.

    Adds an ID to each rule in `document` that has none.
    """
    elements = document.findall("{*}Rule")
    if len(elements) > MAX_LIFECYCLE_RULES:
        raise malformed_xml_error(f"There cannot be more than {MAX_LIFECYCLE_RULES} rules")
    rules = [_parse_rule(element) for element in elements]
    ids = [child_text(element, "ID") for element in elements]
    if len(set(ids)) < len(ids):
        raise invalid_argument_error("Rule ID must be unique. Found same ID for more than one rule")
    return tuple(
        rule if child_text(element, "Status") == "Enabled" else None
        for element, rule in zip(elements, rules, strict=True)
    )


def _parse_rule(element: Element) -> LifecycleRule:
    if child_text(element, "Status") not in ("Enabled", "Disabled"):
        raise malformed_xml_error("The Status of a rule must be Enabled or Disabled")
    rule_id = child_text(element, "ID")
    if not rule_id:
        rule_id = hashlib.sha256(tostring(element)).hexdigest()[:32]
        for empty in element.findall("{*}ID"):
            element.remove(empty)
        SubElement(element, "ID").text = rule_id
    if len(rule_id) > 255:
        raise invalid_argument_error("ID length should not exceed allowed limit of 255")
    prefix, tags, above, below = _parse_filter(element)
    days, date_ns, expired_markers = _parse_expiration(element)
    old = element.find("{*}NoncurrentVersionExpiration")
    noncurrent_days, newest_kept = _parse_noncurrent_expiration(old)
    uploads = element.find("{*}AbortIncompleteMultipartUpload")
    rule = LifecycleRule(
        rule_id=rule_id,
        prefix=prefix,
        tags=tags,
        above=above,
        below=below,
        days=days,
        date_ns=date_ns,
        expired_markers=expired_markers,
        noncurrent_days=noncurrent_days,
        newest_kept=newest_kept,
        upload_days=None if uploads is None else _parse_number(uploads, "DaysAfterInitiation"),
        transitions=_parse_transitions(element),
    )
    has_action = rule.transitions or old is not None or uploads is not None
    if element.find("{*}Expiration") is None and not has_action:
        raise CodedError("InvalidRequest", "At least one action needs to be specified in a rule")
    if (rule.expired_markers or uploads is not None) and not rule.filters_by_prefix_only:
        what = (
            "ExpiredObjectDeleteMarker"
            if rule.expired_markers
            else "AbortIncompleteMultipartUpload"
        )
        raise CodedError("InvalidRequest", f"{what} cannot be specified with tags or sizes")
    return rule


def _parse_filter(
    element: Element,
) -> tuple[str, tuple[tuple[str, str], ...], int | None, int | None]:
    """Returns (prefix, tags, above, below)."""
    older, found = element.findall("{*}Prefix"), element.find("{*}Filter")
    if (found is None) != bool(older):
        raise malformed_xml_error("A rule must have either a Filter or the legacy Prefix")
    if found is None:
        return older[0].text or "", (), None, None
    if len(found) > 1:
        raise malformed_xml_error("A Filter must have only one element; use And to combine several")
    if (several := found.find("{*}And")) is not None:
        found = several
    # White space is part of keys and tags. Without it, the rule would delete other objects.
    tags = tuple(
        (tag.findtext("{*}Key", ""), tag.findtext("{*}Value", ""))
        for tag in found.findall("{*}Tag")
    )
    if len({name for name, _ in tags}) < len(tags):
        raise invalid_argument_error("Duplicate Tag Keys are not allowed.")
    sizes = [
        None if found.find(f"{{*}}{name}") is None else _parse_number(found, name, 1 << 62, least=0)
        for name in ("ObjectSizeGreaterThan", "ObjectSizeLessThan")
    ]
    return found.findtext("{*}Prefix", ""), tags, sizes[0], sizes[1]


def _parse_expiration(element: Element) -> tuple[int | None, int | None, bool]:
    """Returns (days, date, whether expired delete markers are removed)."""
    found = element.find("{*}Expiration")
    if found is None:
        return None, None, False
    if len(found) != 1:
        raise malformed_xml_error(
            "Expiration must have exactly one of Days, Date and ExpiredObjectDeleteMarker"
        )
    if found.find("{*}Days") is not None:
        return _parse_number(found, "Days"), None, False
    if found.find("{*}Date") is None:
        return None, None, child_text(found, "ExpiredObjectDeleteMarker").lower() == "true"
    return None, _parse_date_ns(found), False


def _parse_noncurrent_expiration(element: Element | None) -> tuple[int | None, int]:
    """Returns (days, the number of versions kept). MinIO's form has only the number, without AWS's limit on it."""
    if element is None:
        return None, 0
    if len(element) and element.find("{*}NoncurrentDays") is None:
        return 0, _parse_number(element, "NewerNoncurrentVersions")
    return _parse_number(element, "NoncurrentDays"), _parse_newer_noncurrent_versions(element)


def _parse_transitions(element: Element) -> tuple[Transition, ...]:
    found = []
    for each in element.findall("{*}Transition"):
        if (each.find("{*}Days") is None) == (each.find("{*}Date") is None):
            raise malformed_xml_error("A Transition must have exactly one of Days and Date")
        dated = each.find("{*}Date") is not None
        found.append(
            Transition(
                storage_class=_parse_storage_class(each),
                days=0 if dated else _parse_number(each, "Days", least=0),
                date_ns=_parse_date_ns(each) if dated else None,
            )
        )
    for each in element.findall("{*}NoncurrentVersionTransition"):
        found.append(
            Transition(
                storage_class=_parse_storage_class(each),
                days=_parse_number(each, "NoncurrentDays", least=0),
                is_noncurrent=True,
                newest_kept=_parse_newer_noncurrent_versions(each),
            )
        )
    return tuple(found)


def _parse_newer_noncurrent_versions(element: Element) -> int:
    if element.find("{*}NewerNoncurrentVersions") is None:
        return 0
    return _parse_number(element, "NewerNoncurrentVersions", MAX_NEWER_VERSIONS)


def _parse_storage_class(element: Element) -> str:
    if not (name := child_text(element, "StorageClass")):
        raise malformed_xml_error("A transition needs a StorageClass")
    return name


def _parse_date_ns(element: Element) -> int:
    try:
        when = datetime.fromisoformat(child_text(element, "Date"))
        seconds = (when if when.tzinfo else when.replace(tzinfo=UTC)).timestamp()
    except ValueError, OverflowError:
        raise malformed_xml_error("A Date must have the form 2030-01-31T00:00:00Z") from None
    if seconds % 86_400:
        raise invalid_argument_error("'Date' must be at midnight GMT")
    return int(seconds) * 1_000_000_000


def _parse_number(element: Element, name: str, maximum: int = 2**31 - 1, *, least: int = 1) -> int:
    text = child_text(element, name)
    digits = text.lstrip("0") or "0"
    is_number = text.isascii() and text.isdigit() and len(digits) <= 20
    if not is_number or not least <= int(digits) <= maximum:
        raise invalid_argument_error(f"'{name}' must be a number from {least} to {maximum}")
    return int(digits)
