"""What the nodes did in the last hours, and what is wrong now."""

from __future__ import annotations

from typing import Literal

from node.admin_api.models.base import Facts

Severity = Literal["critical", "warning", "info"]


class Silent(Facts):
    """A node whose part is missing, and why."""

    node: str
    reason: str


class History(Facts):
    """Columns of equal length, a row for each step: `at_s` (wall clock) is its beginning, `step_s` its length.

    `heard`: how many nodes a row is of. Figures are of these together, and None where there is none, or where nothing
    happened that could be measured. Latencies are those to the first byte of an answer, syncs those of drives.
    """

    step_s: int
    nodes: tuple[str, ...]
    silent: tuple[Silent, ...] = ()
    at_s: tuple[int, ...] = ()
    heard: tuple[int, ...] = ()
    requests_per_s: tuple[float | None, ...] = ()
    failed_per_s: tuple[float | None, ...] = ()
    received_per_s: tuple[float | None, ...] = ()
    sent_per_s: tuple[float | None, ...] = ()
    answer_median_s: tuple[float | None, ...] = ()
    answer_p99_s: tuple[float | None, ...] = ()
    sync_median_s: tuple[float | None, ...] = ()
    sync_p99_s: tuple[float | None, ...] = ()


class Alert(Facts):
    """`nodes`: that say so. `runbook`: what it means, where to look first and what to do, as Markdown."""

    name: str
    severity: Severity
    summary: str
    since_s: float
    nodes: tuple[str, ...]
    runbook: str = ""


class Alerts(Facts):
    """The gravest first. `silent`: nodes that say nothing of themselves; what is wrong there is not known.

    `pending`: alerts whose condition holds, but not yet for long enough to fire.
    """

    alerts: tuple[Alert, ...] = ()
    pending: tuple[Alert, ...] = ()
    silent: tuple[Silent, ...] = ()
