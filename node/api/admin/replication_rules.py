"""Adds and removes the rules of one destination in a replication configuration, and keeps the rest as it is."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import count
from xml.etree.ElementTree import Element, SubElement

from defusedxml.ElementTree import fromstring

from node.api.s3.messages.xml_schema import first_child_text, serialize_document
from node.base.model.copy_coverage import covers_bucket, get_enabled_rules
from node.base.model.replication import REPLICATION, parse_stored_destinations
from node.base.xml_writer import EMPTY, element, elements

_NO_ROLE = "none"


def get_role(settings: Mapping[str, str]) -> str:
    return first_child_text(_parse(settings), "Role")


def sends_delete_markers(settings: Mapping[str, str], destination: str) -> bool:
    """Returns False if a rule keeps deletions from the destination, which the new rule must not undo."""
    rules = (rule for rule in get_enabled_rules(settings) if rule.destination == destination)
    return all(rule.markers or rule.filter.uses_tags for rule in rules)


def with_rule_for(settings: Mapping[str, str], destination: str) -> bytes:
    """Returns a configuration that sends every object to the destination.

    Its existing rules keep deciding about their keys, with their options, but now include SSE-KMS objects.
    """
    document = _parse(settings)
    rules = document.findall("{*}Rule")
    for each in rules:
        if _find_destination(each) == destination:
            _include_kms_objects(each)
    if covers_bucket(get_enabled_rules(settings), destination, with_kms=False):
        return serialize_document(document).encode()
    lowest = min((int(first_child_text(r, "Priority").strip() or 0) for r in rules), default=2)
    if lowest == 0:  # make room below them
        for priority in document.findall("{*}Rule/{*}Priority"):
            priority.text = str(int((priority.text or "").strip() or 0) + 1)
    ids = {first_child_text(rule, "ID") for rule in rules}
    names = (f"{destination} {number}" if number > 1 else destination for number in count(1))
    target, _, bucket = destination.partition("/")
    enabled = elements(Status="Enabled")
    markers = "Enabled" if sends_delete_markers(settings, destination) else "Disabled"
    rule = elements(
        ID=next(name for name in names if name not in ids),
        Priority=max(lowest - 1, 0),
        Filter=EMPTY,
        Status="Enabled",
        SourceSelectionCriteria=elements(SseKmsEncryptedObjects=enabled),
        ExistingObjectReplication=enabled,
        Destination=elements(Bucket=f"arn:aws:s3:{target}::{bucket}"),
        DeleteMarkerReplication=elements(Status=markers),
    )
    document.append(fromstring(element("Rule", rule).markup))
    return serialize_document(document).encode()


def without_rules_for(settings: Mapping[str, str], is_removed: Callable[[str], bool]) -> bytes:
    """Returns the configuration without the rules of some destinations."""
    document = _parse(settings)
    for rule in document.findall("{*}Rule"):
        if is_removed(_find_destination(rule)):
            document.remove(rule)
    return serialize_document(document).encode()


def _find_destination(rule: Element) -> str:
    alone = Element("ReplicationConfiguration")
    alone.append(rule)
    return parse_stored_destinations(serialize_document(alone))[0]


def _include_kms_objects(rule: Element) -> None:
    parent = rule
    for name in ("SourceSelectionCriteria", "SseKmsEncryptedObjects", "Status"):
        child = parent.find(f"{{*}}{name}")
        parent = SubElement(parent, name) if child is None else child
    parent.text = "Enabled"


def _parse(settings: Mapping[str, str]) -> Element:
    empty = elements(ReplicationConfiguration=elements(Role=_NO_ROLE)).markup
    document: Element = fromstring(settings.get(REPLICATION, empty))
    return document
