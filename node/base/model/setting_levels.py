"""Finds the feature level that a bucket's stored rules need, because an older node would misread them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from defusedxml.ElementTree import fromstring

from node.base.config.feature_levels import (
    BROKERS,
    CHANGE_EVENTS,
    OLDEST,
    SCALE,
    TWO_WAY_REPLICATION,
)
from node.base.model import notifications, replication
from node.base.model.notifications import NOTIFICATION, NotificationRule
from node.base.model.replication import REPLICATION


def find_notification_level(rules: Iterable[NotificationRule], targets: Collection[str]) -> int:
    """An older node would fail every write to the bucket. `targets` are the configured ones."""
    levels = [OLDEST]
    for rule in rules:
        if rule.reports_reads:
            levels.append(SCALE)
        if rule.names_tag_or_lifecycle_events:
            levels.append(CHANGE_EVENTS)
        if notifications.is_broker(rule.choose_target(targets)):
            levels.append(BROKERS)
    return max(levels)


def find_settings_level(settings: Mapping[str, str], targets: Collection[str]) -> int:
    """Returns the level for the notification and replication rules among a bucket's settings."""
    text = settings.get(NOTIFICATION)
    level = find_notification_level(notifications.parse_stored_rules(text) if text else (), targets)
    text = settings.get(REPLICATION)
    if text and replication.needs_two_way_support(fromstring(text)):
        return max(level, TWO_WAY_REPLICATION)
    return level
