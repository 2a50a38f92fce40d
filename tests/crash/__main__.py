"""Replays one crash point of a scenario with a trace, or lists the scenario's events."""

from __future__ import annotations

import sys

from tests.crash.drive_loss import Case, run_case
from tests.crash.points import CrashPoint, Victim
from tests.crash.run import crash_once, crash_twice, record_events
from tests.crash.scenarios import SCENARIOS


def main(wanted: str) -> None:
    if "/" in wanted:
        run_case(Case.parse(wanted))
        print("no violation")
        return
    name, _, text = wanted.partition("@")
    scenario = SCENARIOS[name]
    if text:
        first, _, second = text.partition("+")
        if second:
            crash_twice(scenario, CrashPoint.parse(first), CrashPoint.parse(second), print)
        else:
            crash_once(scenario, CrashPoint.parse(first), print)
        print("no violation")
        return
    for victim in (Victim.COORDINATOR, Victim.OTHER):
        print(f"{name}, {victim}:")
        for event in record_events(scenario, victim):
            visible = "" if event.visible else "  (reads)"
            print(f"  {event.kind} {event.k:3}  {event.label}{visible}  unsynced {event.unsynced}")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(
            f"usage: python -m tests.crash SCENARIO[@POINT[+POINT]]; scenarios: {', '.join(SCENARIOS)}"
        )
    main(sys.argv[1])
