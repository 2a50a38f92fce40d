"""Evaluates drive failure prediction on synthetic traces: lead time, misses and false alarms.

    python -m bench.prediction --groups 20 --days 30

Each group has the four drives of one node, under a shared daily load cycle. Each drive has noise, one-window
latency spikes, and up to half an hour of outside activity (a backup or self-test) about once a week. One drive per
group fails. Three in four failures follow hours or days of rising latency and errors; the others give no warning.
"""

from __future__ import annotations

import argparse
import math
import random
import statistics
from dataclasses import dataclass, field

from node.runtime.observe.failure_prediction import WINDOW_S, FailurePredictor

DAY = int(86400 / WINDOW_S)  # in windows
HOUR = DAY // 24


@dataclass(slots=True)
class Outcome:
    """The totals over all groups. `lead_h` has the hours from alarm to failure for each predicted failure."""

    lead_h: list[float] = field(default_factory=list)
    missed: int = 0
    sudden: int = 0
    false_alarms: int = 0
    healthy_days: float = 0.0


@dataclass(slots=True)
class DriveTrace:
    """Generates one drive's latency trace, one window at a time."""

    rng: random.Random
    dies: int | None = None  # the window in which it fails
    onset: int = 0  # windows from the first symptom to the failure; 0: no symptom
    worst: float = 0.0  # latency doublings at the time of failure
    base: float = -8.0  # log2 of seconds: 4 ms
    busy_until: int = 0

    def latency(self, now: int, load: float) -> tuple[float, int]:
        """Returns the latency in seconds and the error count for one window."""
        rng, errors = self.rng, 0
        doublings = self.base + load + rng.gauss(0, 0.5)
        if rng.random() < 0.0005:
            doublings += rng.uniform(2, 7)
        if rng.random() < 1 / (7 * DAY):
            self.busy_until = now + int(rng.uniform(0.1, 0.5) * HOUR)
        if now < self.busy_until:
            doublings += 1.0
        if self.dies is not None and self.onset and now > self.dies - self.onset:
            sick = (now - self.dies + self.onset) / self.onset
            doublings += self.worst * sick
            errors = int(rng.random() < sick**3 * 8 / HOUR)
        return 2.0**doublings, errors


def simulate_group(rng: random.Random, days: int, outcome: Outcome) -> None:
    """Simulates one group, whose last drive fails at the end, and adds the result to `outcome`."""
    end = days * DAY
    drives = [DriveTrace(rng, base=-8.0 + rng.uniform(-0.5, 0.5)) for _ in range(4)]
    doomed = drives[-1]
    doomed.dies = end
    if rng.random() < 0.75:
        doomed.onset = int(min(math.exp(rng.gauss(math.log(24), 0.8)), days * 12) * HOUR)
        doomed.worst = rng.uniform(1.5, 5)
    group, alarmed, first = FailurePredictor(), [False] * 4, None
    for now in range(end):
        load = 1.0 + math.sin(2 * math.pi * now / DAY) + rng.gauss(0, 0.3)
        for number, drive in enumerate(drives):
            seconds, errors = drive.latency(now, load)
            member = group.get_or_create_stats(str(number))
            member.total, member.count = math.log2(seconds), 1
            if errors:
                group.record_error(str(number))
        group.end_sampling_window()
        for number in range(4):
            failing = group.members[str(number)].failing
            signs = number == 3 and doomed.onset and now > end - doomed.onset
            if failing and not alarmed[number]:
                if not signs:
                    outcome.false_alarms += 1
                elif first is None:
                    first = now
            alarmed[number] = failing
    outcome.healthy_days += 4 * days - doomed.onset / DAY
    if not doomed.onset:
        outcome.sudden += 1
    elif first is None:
        outcome.missed += 1
    else:
        outcome.lead_h.append((end - first) / HOUR)


def evaluate(groups: int, days: int, seed: int = 1) -> Outcome:
    outcome = Outcome()
    for number in range(groups):
        simulate_group(random.Random(f"{seed}/{number}"), days, outcome)
    return outcome


def main() -> None:
    top = argparse.ArgumentParser(prog="python -m bench.prediction", description=__doc__)
    top.formatter_class = argparse.RawDescriptionHelpFormatter
    top.add_argument("--groups", type=int, default=20)
    top.add_argument("--days", type=int, default=30)
    top.add_argument("--seed", type=int, default=1)
    args = top.parse_args()
    found = evaluate(args.groups, args.days, args.seed)
    signs = len(found.lead_h) + found.missed
    print(f"failures with symptoms     {signs}, predicted {len(found.lead_h)}")
    if found.lead_h:
        ranked = sorted(found.lead_h)
        tenth = ranked[len(ranked) // 10]
        print(
            f"lead time                  median {statistics.median(ranked):.1f} h, p10 {tenth:.1f} h"
        )
    print(f"failures without symptoms  {found.sudden}, predicted 0")
    months = found.healthy_days / 30
    print(
        f"false alarms               {found.false_alarms} in {months:.0f} drive months, "
        f"{found.false_alarms / months:.3f} per month"
    )


if __name__ == "__main__":
    main()
