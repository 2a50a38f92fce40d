"""Checks the settings of webhooks and brokers in combination."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from node.base.config.broker_requirements import describe_missing_requirement
from node.base.config.minio_variables import BROKERS_ORIGIN
from node.base.config.sources import ResolvedSettings


def check_event_settings(
    resolved: ResolvedSettings, parsed: Mapping[str, Any], problems: list[str]
) -> list[str]:
    """Appends errors to `problems`, and returns warnings."""
    webhooks, brokers = parsed["webhooks"] or {}, parsed["event_brokers"] or {}
    for number, name in enumerate(parsed["webhook_tokens"] or (), 1):
        if name not in webhooks:  # then it may be the start of a bare token
            problems.append(
                f"HOLDFAST_WEBHOOK_TOKENS: entry {number} names no webhook of HOLDFAST_WEBHOOKS; use NAME=TOKEN"
            )
    for name in parsed["drop_events_when_full"] or ():
        if name not in webhooks and name not in brokers:
            problems.append(
                f"HOLDFAST_DROP_EVENTS_WHEN_FULL: {name[:80]!r} is not a name in HOLDFAST_WEBHOOKS, "
                "nor NAME:KIND of a broker in HOLDFAST_EVENT_BROKERS"
            )
    unmet = [
        f"the broker {name} {missing}"
        for name, broker in brokers.items()
        if (missing := describe_missing_requirement(broker))
    ]
    if resolved.values["event_brokers"].origin == BROKERS_ORIGIN:
        return unmet  # earlier versions started with these variables
    problems += (f"HOLDFAST_EVENT_BROKERS: {text}" for text in unmet)
    return []
