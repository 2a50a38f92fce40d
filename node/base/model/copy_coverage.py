"""Decides from a bucket's settings whether its objects have a copy outside this store.

This judges the rules only. Whether a destination has received everything is part of the replication status.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum

from node.base.config.settings import Settings
from node.base.model.encryption import DEFAULT_ENCRYPTION, SseMethod
from node.base.model.remote_buckets import identify_server
from node.base.model.replication import (
    REPLICATION,
    ReplicationFilter,
    ReplicationRule,
    parse_stored_rules,
)

_ALL_INTERFACES = ("", "0.0.0.0", "::")
_EVERYTHING = ReplicationFilter()


class CopyGap(StrEnum):
    """Why some or all objects of a bucket exist only in this store."""

    NO_RULE = "no_rule"
    SAME_STORE = "same_store"
    PARTIAL = "partial"


@dataclass(frozen=True, slots=True)
class OtherStores:
    """What decides, beside a bucket's rules, whether it has a copy."""

    own_targets: Collection[str] = ()  # they lead back to this store
    has_standby: bool = False  # its first copy is complete, and it has not stopped following


def find_copy_gap(settings: Mapping[str, str], others: OtherStores) -> CopyGap | None:
    """Returns None if a standby or a rule copies the whole bucket."""
    if others.has_standby:
        return None
    own_targets = others.own_targets
    rules = get_enabled_rules(settings)
    elsewhere = [rule for rule in rules if rule.destination.partition("/")[0] not in own_targets]
    if not elsewhere:
        return CopyGap.SAME_STORE if rules else CopyGap.NO_RULE
    uses_kms = settings.get(DEFAULT_ENCRYPTION, "").partition(" ")[0] == SseMethod.KMS
    destinations = {rule.destination for rule in elsewhere if rule.filter == _EVERYTHING}
    is_whole = any(covers_bucket(elsewhere, each, with_kms=uses_kms) for each in destinations)
    return None if is_whole else CopyGap.PARTIAL


def get_enabled_rules(settings: Mapping[str, str]) -> tuple[ReplicationRule, ...]:
    return parse_stored_rules(settings[REPLICATION]) if REPLICATION in settings else ()


def covers_bucket(rules: Iterable[ReplicationRule], destination: str, *, with_kms: bool) -> bool:
    """Returns whether every object goes to the destination. The rules are sorted by priority, the highest first."""
    for rule in rules:
        if rule.destination != destination:
            continue
        if with_kms and not rule.kms:
            return False
        if rule.filter == _EVERYTHING:
            return True
    return False


def find_own_targets(settings: Settings, node_addresses: Iterable[str]) -> list[str]:
    """Returns the targets whose address is one of this store's. Of a proxy, only HOLDFAST_S3_URL is known."""
    host, port = settings.s3_listen
    hosts = {address.rpartition(":")[0] for address in node_addresses}
    hosts |= {"localhost", socket.gethostname()} if host in _ALL_INTERFACES else {host}
    urls = [f"{scheme}://{each}:{port}" for each in hosts for scheme in ("http", "https")]
    own = set(map(identify_server, [*urls, *filter(None, [settings.s3_url])]))
    targets = settings.replication_targets
    return sorted(name for name in targets if identify_server(targets[name].endpoint) in own)
