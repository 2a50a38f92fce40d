"""What a run is judged by: every figure with its meaning, and how they follow from what the clients kept."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from chaos.ledger import longest_gap, percentile

SETTLED_S = 3.0  # after this a fault is known, and costs no more than a healthy p99 or two


class Measurement(NamedTuple):
    what: str
    unit: str = "s"


MEASUREMENTS: dict[str, Measurement] = {
    "requests": Measurement("requests", ""),
    "failed": Measurement("failed requests", ""),
    "failed_reads": Measurement("failed reads", ""),
    "stall_s": Measurement("longest request"),
    "gap_s": Measurement("longest time without a success"),
    "settled_s": Measurement(
        f"longest request begun later than {SETTLED_S:.0f} s after a fault began"
    ),
    "refusal_s": Measurement(
        "slowest refusal of a request begun later than 3 s after a fault began"
    ),
    "p99_before_ms": Measurement("p99 before the first fault", "ms"),
    "p99_during_ms": Measurement(f"p99 later than {SETTLED_S:.0f} s after a fault began", "ms"),
    "detected_s": Measurement("last breaker of the survivors open after"),
    "console_s": Measurement("slowest console answer of the survivors"),
    "login_s": Measurement("slowest login at the survivors"),
    "upload_s": Measurement("upload took"),
    "upload_gap_s": Measurement("longest gap in the upload's progress"),
    "back_s": Measurement("all nodes take writes, all breakers closed, after the last fault's end"),
    "repaired_s": Measurement("every object has all its shards, after load and faults"),
    "lost": Measurement("acknowledged writes lost, or wrong answers", ""),
}
MANDATORY_LIMITS = {"lost": 0.0}  # limits that no scenario can lift

Operation = Sequence[Any]  # (start, end, kind, succeeded)


def measure_operations(
    operations: Sequence[Operation], begin: float, end: float, faults: Sequence[tuple[float, float]]
) -> dict[str, float]:
    """Figures of a load between `begin` and `end`, with the spans of its faults; all in monotonic seconds."""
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
        "gap_s": longest_gap([op[1] for op in good], begin, end)[0],
    }
    if before:
        found["p99_before_ms"] = percentile(before, 0.99) * 1e3
    if during:
        found["p99_during_ms"] = percentile(during, 0.99) * 1e3
    if known:
        found["settled_s"] = max(op[1] - op[0] for op in known)
    if refused := [op[1] - op[0] for op in known if not op[3]]:
        found["refusal_s"] = max(refused)
    return found
