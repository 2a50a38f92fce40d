"""Says how full a store is and who is notified of its problems, for the command line and the console."""

from __future__ import annotations

from collections.abc import Sequence

from node.base.model.quantities import format_size


def describe_fill(stored_bytes: int | None, free_bytes: int) -> str:
    """Both sizes count object data, without parity. `stored_bytes` is None while it is unknown."""
    if stored_bytes is None:
        return f"room for {format_size(free_bytes)} more"
    percent = 100 * stored_bytes // (stored_bytes + free_bytes) if free_bytes else 100
    return f"{percent}% full: {format_size(stored_bytes)} stored, room for {format_size(free_bytes)} more"


def describe_alert_targets(schemes: Sequence[str] | None) -> str:
    """Takes `alert_targets` of the cluster's status."""
    if schemes is None:
        return "Not known, because a node is starting or runs an older version."
    if not schemes:
        return (
            "No one is notified of problems. To change that, set HOLDFAST_ALERT_URLS and restart."
        )
    kinds = dict.fromkeys(_KINDS.get(scheme.lower(), scheme) for scheme in schemes)
    return f"Problems are reported by {', '.join(kinds)} (HOLDFAST_ALERT_URLS)."


_KINDS = {
    **dict.fromkeys(("mailto", "mailtos"), "e-mail"),
    **dict.fromkeys(("json", "jsons", "form", "forms", "xml", "xmls", "http", "https"), "webhook"),
    "ntfys": "ntfy",
    "tgram": "Telegram",
}
