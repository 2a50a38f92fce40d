"""Negative controls: with one protocol rule switched off, the simulation must find an anomaly.

Each switch has a plan that leads to situations where the rule matters, scripted in `GUIDED` if random
faults rarely get there. With all rules on, the same plans must find nothing.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.sim.rule_switches import SWITCHES, IneffectiveSwitch
from tests.sim.scenario import Plan, run_seed
from tests.sim.scripted_faults import GUIDED

CONTENDED = (
    ("get", 20.0),
    ("head", 15.0),
    ("put", 15.0),
    ("delete", 15.0),
    ("create", 20.0),
    ("replace", 12.0),
    ("list", 3.0),
)


def contended(*nemeses: str) -> Plan:
    """Returns a plan with few keys and many conditional writes, so that writers collide."""
    return Plan(
        storm_s=12.0,
        clients=8,
        keys=3,
        large=0.0,
        pace_s=0.12,
        mix=CONTENDED,
        nemeses=nemeses,
    )


def guided(name: str) -> Plan:
    """Returns a plan for a scripted sequence. Its damage is permanent, so a short recovery time is enough."""
    return Plan(guided=name, keys=1, calm_s=25.0)


# Anomalies that a client or a redundancy scan observes. A switch that only crashes the program proves nothing.
NOTICED = (
    "no order explains",
    "considers a lock valid",
    "not healthy",
    "after recovery",
    " lists ",
)

# rule: (plan, seeds in the order they are tried)
CONTROLS: dict[str, tuple[Plan, tuple[int, ...]]] = {
    "base check": (contended("locks released"), (1, 2, 3)),
    "sync before ack": (guided("power-off after ack"), (1, 2, 3)),
    "decided check": (guided("late commit"), (1, 2, 3)),
    "lease check": (Plan(storm_s=20.0, clients=1, nemeses=("isolated for long",)), (1, 2)),
    "refusal": (contended("two nodes off", "off at a step"), (1, 2, 3)),
    "fence": (guided("late behind fence"), (1, 2, 3)),
    "predecessors": (guided("two half writes"), (2, 1, 3)),
    "tombstone floor": (guided("late repair"), (1, 2, 3)),
    "taken once": (guided("late commit"), (1, 2, 3)),
    "forgotten": (guided("late and forgotten"), (1, 2, 3)),
}


@pytest.mark.ci_cases("sync before ack", "decided check", "lease check")
@pytest.mark.system
@pytest.mark.timeout(900)
@pytest.mark.parametrize("rule", CONTROLS)
def test_disabled_rule_is_detected(rule: str) -> None:
    plan, seeds = CONTROLS[rule]
    broken = replace(plan, without=rule)
    found: list[str] = []
    for seed in seeds:
        found += run_seed(seed, broken).anomalies
        assert not any(IneffectiveSwitch.__name__ in each for each in found), found
        if any(sign in each for each in found for sign in NOTICED):
            return
    raise AssertionError(f"{rule}: nothing was detected except {found}")


def test_every_switch_has_a_control() -> None:
    assert set(CONTROLS) == set(SWITCHES)


@pytest.mark.system
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", GUIDED)
def test_scripted_faults_cause_no_anomaly_with_all_rules(name: str) -> None:
    assert run_seed(2, guided(name)).anomalies == []


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("rule", CONTROLS)
def test_control_plans_cause_no_anomaly_with_all_rules(rule: str) -> None:
    plan, seeds = CONTROLS[rule]
    for seed in seeds:
        assert run_seed(seed, plan).anomalies == []
