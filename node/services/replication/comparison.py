"""Compares the versions of one key with those that a destination lists, and decides what to send. No I/O.

A version is recognized by its id: its own at a Holdfast target, and elsewhere the one that the target returned. A
version that has arrived without a known id is recognized by its size and ETag.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

import msgspec

from node.base.model import lifecycle_rules
from node.base.model.lifecycle_rules import DAY_NS, LifecycleRule
from node.base.model.listings import ListedVersion
from node.base.model.replication import (
    NOT_REPLICATED,
    REPLICATION,
    ReplicationState,
    destination_states,
    find_destinations,
    is_replica,
    version_ids_by_destination,
)
from node.base.model.replication_changes import has_arrived_at, has_missed_changes, pending_changes
from node.base.model.replication_findings import Difference, Findings
from node.base.model.versions import AT_SOURCE, NULL, client_visible_id, sort_key_of


class RemoteVersion(Protocol):
    """An entry of a destination's version listing."""

    @property
    def version(self) -> str: ...
    @property
    def etag(self) -> str: ...
    @property
    def size(self) -> int: ...
    @property
    def mtime_ns(self) -> int: ...
    @property
    def is_marker(self) -> bool: ...


class Destination(msgspec.Struct, frozen=True):
    """What a probe found out about a remote bucket. `lifecycle` is its configuration, if the key may read it."""

    name: str
    is_holdfast: bool = False
    is_absent: bool = False
    lifecycle: str = ""


class Action(StrEnum):
    RETRY = "retry"  # a failed or unsent version, at a destination that could not be listed
    SEND = "send"  # the data
    UPDATE = "update"  # the data is there as `remote_id`; send `subresources`, if any


class Repair(msgspec.Struct, frozen=True, array_like=True):
    """What a resync does for one version and destination."""

    destination: str
    action: Action
    remote_id: str = ""
    subresources: tuple[str, ...] = ()


@dataclass(slots=True)
class KeyComparison:
    """The result for one key. The dictionaries are by local version id."""

    findings: Findings = field(default_factory=Findings)
    repairs: dict[str, Repair] = field(default_factory=dict)
    matches: dict[str, RemoteVersion] = field(default_factory=dict)  # of those that are there
    newest: ListedVersion | None = None  # of those that belong at the destination

    def note(self, kind: str, version: ListedVersion, detail: str = "") -> None:
        self.findings.note(Difference(kind, version.key, client_visible_id(version.record), detail))

    def note_different(self, version: ListedVersion, detail: str) -> None:
        self.findings.present -= 1
        self.note("different", version, detail)

    def note_unlisted(self) -> None:
        """The versions stay missing, because a restore would not find them. Sending them again cannot help."""
        detail = "stored there but not listed, because an object has the name of its folder"
        examples = self.findings.examples
        self.findings.examples = [msgspec.structs.replace(one, detail=detail) for one in examples]
        self.repairs.clear()

    def send(self, version: ListedVersion, destination: Destination) -> None:
        """Servers other than Holdfast make the last upload current, so the newest version follows an older one."""
        self.repairs[version.version_id] = repair = Repair(destination.name, Action.SEND)
        if not destination.is_holdfast and self.newest is not None:
            self.repairs[self.newest.version_id] = repair


def _belongs_at(version: ListedVersion, destination: str, settings: Mapping[str, str]) -> bool:
    if version.record.system.get(REPLICATION) == NOT_REPLICATED:
        return False
    return destination in find_destinations(settings, version.key, version.record)


def _is_expected(version: ListedVersion, destination: str) -> bool:
    """A replica counts, because its origin may be the cluster that has lost it."""
    record = version.record
    if has_arrived_at(record, destination):
        return True
    return is_replica(record) and destination not in destination_states(record)


def check_key_without_listing(
    versions: Sequence[ListedVersion], destination: str, settings: Mapping[str, str]
) -> KeyComparison:
    """Returns what the records alone show."""
    result = KeyComparison()
    for one in versions:
        if not _belongs_at(one, destination, settings) or AT_SOURCE in one.record.system:
            continue
        state = destination_states(one.record).get(destination)
        if state is ReplicationState.FAILED:
            result.note("failed", one)
        if state is ReplicationState.FAILED or (state is None and not is_replica(one.record)):
            result.repairs[one.version_id] = Repair(destination, Action.RETRY)
        elif has_missed_changes(one.record, destination):
            changed = tuple(sorted(pending_changes(one.record).subresources))
            result.repairs[one.version_id] = Repair(destination, Action.UPDATE, "", changed)
    return result


def compare_key(
    versions: Sequence[ListedVersion],
    remote: Sequence[RemoteVersion],
    destination: Destination,
    settings: Mapping[str, str],
    now_ns: int,
) -> KeyComparison:
    """Both sides are newest first."""
    name, result = destination.name, KeyComparison()
    wanted = {one.version_id: one for one in versions if _belongs_at(one, name, settings)}
    result.newest = next(iter(wanted.values()), None)
    is_unversioned_folder = (
        not destination.is_holdfast
        and all(one.key.endswith("/") and not one.size for one in versions)
        and all(one.version in ("", NULL) for one in remote)
    )
    if is_unversioned_folder:  # MinIO keeps no history of an empty folder object
        versions = [one for one in versions if one is result.newest]
    matches = _match_versions(versions, remote, destination)
    rules = lifecycle_rules.parse_stored_rules(destination.lifecycle or "<None/>")
    absent_markers = []
    for position, one in enumerate(versions):
        state, match = destination_states(one.record).get(name), matches.get(one.version_id)
        if one.version_id not in wanted:
            result.findings.excluded += not one.is_delete_marker
        elif state is ReplicationState.FAILED:
            result.note("failed", one)
            if match is None:
                result.send(one, destination)
            else:
                result.matches[one.version_id] = match
        elif match is not None:
            result.matches[one.version_id] = match
            if has_missed_changes(one.record, name):
                result.note("missing", one, "only a change that was made while its rule was off")
            else:
                result.findings.present += 1
        elif AT_SOURCE in one.record.system:  # a migration has yet to copy its data here
            result.note("unsent", one)
        elif state is ReplicationState.PENDING and not has_arrived_at(one.record, name):
            result.findings.pending += 1
            if result.matches:  # a newer version is there
                result.send(one, destination)
        elif not _is_expected(one, name):
            result.note("unsent", one)
            result.send(one, destination)
        elif _has_expired(versions, position, rules, now_ns):
            result.findings.expired += 1
        elif one.is_delete_marker and not destination.is_holdfast:
            absent_markers.append(one)
        else:
            result.note("missing", one)
            result.send(one, destination)
    # Other servers skip or remove a delete marker that hides nothing.
    shows_data = bool(remote) and not remote[0].is_marker
    has_lost_data, has_gaps = result.findings.missing > 0, bool(result.repairs)
    for one in absent_markers:
        is_needed = has_lost_data or (one is result.newest and shows_data)
        if is_needed:
            result.note("missing", one)
        if is_needed or has_gaps:
            result.send(one, destination)
    if result.newest is not None and result.newest.version_id in result.matches:
        _check_current_version(result, versions, remote[0], destination, rules, now_ns)
    return result


def _identify_content(version: ListedVersion | RemoteVersion, *, with_time: bool) -> object:
    is_marker = (
        version.is_delete_marker if isinstance(version, ListedVersion) else version.is_marker
    )
    data = None if is_marker else (version.size, version.etag)
    return data, version.mtime_ns // 1_000_000 if with_time else 0


def _match_versions(
    versions: Sequence[ListedVersion], remote: Sequence[RemoteVersion], destination: Destination
) -> dict[str, RemoteVersion]:
    """Returns the counterparts by local version id. No remote version stands for two."""
    unclaimed = {one.version: one for one in remote}
    matches: dict[str, RemoteVersion] = {}
    for one in versions:
        record = one.record
        returned = version_ids_by_destination(record).get(destination.name, NULL)
        for version_id in (returned, sort_key_of(record)[:48], client_visible_id(record)):
            there = unclaimed.get(version_id) if version_id != NULL else None
            if there and there.is_marker == one.is_delete_marker and there.size == one.size:
                matches[one.version_id] = unclaimed.pop(version_id)
                break
    # Holdfast keeps the time. It lists a migrated or null version under another id than that of its replica.
    with_time = destination.is_holdfast
    by_content: dict[object, list[RemoteVersion]] = defaultdict(list)
    for there in reversed(unclaimed.values()):
        by_content[_identify_content(there, with_time=with_time)].append(there)
    for one in versions:
        is_open = one.version_id not in matches and _is_expected(one, destination.name)
        if is_open and (equal := by_content.get(_identify_content(one, with_time=with_time))):
            matches[one.version_id] = equal.pop()
    return matches


def _has_expired(
    versions: Sequence[ListedVersion], position: int, rules: Sequence[LifecycleRule], now_ns: int
) -> bool:
    """Returns whether the destination's rules explain why a version is gone. A current object is always needed."""
    one = versions[position]
    matching = [rule for rule in rules if rule.matches(one.key, one.size, one.record.tags)]
    if position == 0:
        return one.is_delete_marker and any(rule.expires_versions for rule in matching)
    # Each side may apply the same rule at another hour.
    since_ns, later_ns = versions[position - 1].mtime_ns, now_ns + DAY_NS
    return any(
        rule.is_noncurrent_version_due(since_ns, position - 1, later_ns, DAY_NS)
        for rule in matching
    )


def _check_current_version(
    result: KeyComparison,
    versions: Sequence[ListedVersion],
    current: RemoteVersion,
    destination: Destination,
    rules: tuple[LifecycleRule, ...],
    now_ns: int,
) -> None:
    """Notes a key for which a reader at the destination would get something else."""
    newest = result.newest
    assert newest is not None
    is_same = _identify_content(current, with_time=False) == _identify_content(
        newest, with_time=False
    )
    if is_same or current is result.matches[newest.version_id] or not versions[0].is_latest:
        return
    if newest is not versions[0] and current not in result.matches.values():
        return  # the current version here is not replicated, so the two sides are expected to differ
    expiry = lifecycle_rules.earliest_expiration(
        rules, newest.key, newest.size, newest.record.tags, newest.mtime_ns
    )
    if current.is_marker and expiry is not None and expiry[0] <= now_ns:
        return
    what = "a delete marker" if current.is_marker else "another version"
    result.note("superseded", newest, f"{what} is current there: {current.version}")
    if not destination.is_holdfast:  # there, only the time of the write decides
        result.send(newest, destination)
