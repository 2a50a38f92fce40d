"""Defines the measurements of a scenario run and computes them from the clients' operation records."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from chaos.ledger import longest_gap_between_successes, percentile

# After this time the cluster has detected a fault, and latency should be near normal.
SETTLED_S = 3.0


class MeasurementLabel(NamedTuple):
    what: str
    unit: str = "s"


MEASUREMENTS: dict[str, MeasurementLabel] = {
    "requests": MeasurementLabel("requests", ""),
    "failed": MeasurementLabel("failed requests", ""),
    "failed_reads": MeasurementLabel("failed reads", ""),
    "stall_s": MeasurementLabel("longest request"),
    "gap_s": MeasurementLabel("longest time without a successful request"),
    "settled_s": MeasurementLabel(
        f"longest request started more than {SETTLED_S:.0f} s into a fault"
    ),
    "refusal_s": MeasurementLabel(
        "slowest rejection of a request started more than 3 s into a fault"
    ),
    "p99_before_ms": MeasurementLabel("p99 before the first fault", "ms"),
    "p99_during_ms": MeasurementLabel(f"p99 more than {SETTLED_S:.0f} s into a fault", "ms"),
    "detected_s": MeasurementLabel(
        "time until all surviving nodes have opened their circuit breakers"
    ),
    "console_s": MeasurementLabel("slowest console response on a surviving node"),
    "login_s": MeasurementLabel("slowest login on a surviving node"),
    "upload_s": MeasurementLabel("upload duration"),
    "upload_gap_s": MeasurementLabel("longest gap in the upload's progress"),
    "back_s": MeasurementLabel(
        "time from the end of the last fault until all nodes accept writes and all breakers are closed"
    ),
    "repaired_s": MeasurementLabel(
        "time from the end of load and faults until every object is fully redundant"
    ),
    "resumed_s": MeasurementLabel(
        "time from the end of the last fault until writes succeed and no new request fails"
    ),
    "offline_nodes": MeasurementLabel("nodes that a peer declared offline", ""),
    "offline_drives": MeasurementLabel(
        "drives that were declared hung or otherwise not online", ""
    ),
    "lost": MeasurementLabel("lost acknowledged writes and incorrect reads", ""),
}
MANDATORY_LIMITS = {"lost": 0.0}  # apply to every scenario

Operation = Sequence[Any]  # (start, end, kind, succeeded)


def measure_operations(
    operations: Sequence[Operation], begin: float, end: float, faults: Sequence[tuple[float, float]]
) -> dict[str, float]:
    """Returns the measurements of a load from `begin` to `end`. `faults` holds (start, end) in monotonic seconds."""
    good = [op for op in operations if op[3]]
    bad = [op for op in operations if not op[3]]
    known = [op for op in operations if any(a + SETTLED_S < op[0] < b for a, b in faults)]
    first = min((a for a, _ in faults), default=end)
    before = sorted(op[1] - op[0] for op in good if op[0] < first and op[1] < first)
    during = sorted(op[1] - op[0] for op in known if op[3])
    found = {
        "requests": float(len(operations)),
        "failed": float(len(bad)),
        "failed_reads": float(sum(op[2] == "get" for op in bad)),
        "stall_s": max((op[1] - op[0] for op in operations), default=0.0),
        "gap_s": longest_gap_between_successes([op[1] for op in good], begin, end)[0],
    }
    if before:
        found["p99_before_ms"] = percentile(before, 0.99) * 1e3
    if during:
        found["p99_during_ms"] = percentile(during, 0.99) * 1e3
    if known:
        found["settled_s"] = max(op[1] - op[0] for op in known)
    if refused := [op[1] - op[0] for op in known if not op[3]]:
        found["refusal_s"] = max(refused)
    if faults:
        ended = max(b for _, b in faults)
        clear = max([ended, *(op[0] for op in bad)])
        if writes := [op[1] for op in good if op[2] == "put" and op[0] > clear]:
            found["resumed_s"] = min(writes) - ended
    return found
