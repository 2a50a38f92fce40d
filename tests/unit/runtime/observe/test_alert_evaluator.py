"""A node's own evaluation of alerts.yml, checked against the same cases as promtool."""

from __future__ import annotations

import re
from collections import Counter
from typing import Any

import pytest

from node.runtime.observe.alert_monitor import AlertMonitor
from node.runtime.observe.alerts import RuleEvaluator, load_alert_rules
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.promql import PromQuery
from node.runtime.observe.samples import SampleWindow, histogram_quantile
from tests.fakes.retained_items import count_retained
from tests.unit.project.alert_rules import metric_names, read_cases, read_rules

ONLY_PROMETHEUS = ("AllNodesDown", "ActionRequired")
CASES = [case for case in read_cases() if not case["name"].startswith(ONLY_PROMETHEUS)]
SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def seconds(text: str) -> float:
    return sum(int(n) * SECONDS[unit] for n, unit in re.findall(r"(\d+)([smhd])", text))


def test_a_node_loads_every_rule_of_the_file() -> None:
    expected = [
        (rule.name, rule.labels["severity"], seconds(rule.hold), metric_names(rule.expr))
        for rule in read_rules()
        if rule.name not in ONLY_PROMETHEUS
    ]
    loaded = [(r.name, r.severity, r.hold_s, set(r.query.lookback_s)) for r in load_alert_rules()]
    assert loaded == expected


@pytest.mark.parametrize(
    "text", ["absent(a)", "a or on () b", "a != 1", "rate(a[2h])", "sum without (b) (a)", "(a"]
)
def test_unsupported_promql_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"unsupported|keeps samples"):
        PromQuery(text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("1 + 2 * a", 7),
        ("a - 1 - 1", 1),
        ("floor(a / 2) + 1", 2),
        ("a > 5 or a * 2 and a", 6),
        ("a / 0", None),
        ("a unless a", None),
        ('a{b="c"}', None),
    ],
)
def test_operators(text: str, expected: float | None) -> None:
    window = SampleWindow()
    window.add(0, 0, {"a": {(): 3.0}})
    assert PromQuery(text).evaluate(window).get(()) == expected


def expanded(notation: str) -> list[float | None]:
    """Expands Prometheus' series notation: `1x3` is 1 1 1 1, `0+2x3` is 0 2 4 6, and `_` is a missing sample."""
    values: list[float | None] = []
    for part in notation.split():
        found = re.fullmatch(r"(_|-?[\d.]+)(?:([+-][\d.]+))?(?:x(\d+))?", part)
        assert found is not None, part
        begin, step, times = found.groups()
        if begin == "_":
            values += [None] * int(times or 1)
        else:
            values += [float(begin) + float(step or 0) * n for n in range(int(times or 0) + 1)]
    return values


def firing(case: dict[str, Any], name: str, severity: str | None, at_s: float) -> int:
    """Counts the firing alerts of this name, evaluated per instance unless the rule aggregates over the cluster."""
    rules = {rule.name: rule for rule in read_rules()}
    together = "by (job" in rules[name].expr
    step_s = seconds(case["interval"])
    series = []
    for each in case["input_series"]:
        metric, labels = re.fullmatch(r"(\w+)(?:{(.*)})?", each["series"]).groups()  # type: ignore[union-attr]
        has = dict(re.findall(r'(\w+)="([^"]*)"', labels or ""))
        instance = "" if together else has.pop("instance", "")
        series.append((instance, metric, tuple(sorted(has.items())), expanded(each["values"])))
    active: set[tuple[str, str]] = set()
    for instance in {each[0] for each in series}:
        evaluator = RuleEvaluator(instance)
        for number in range(int(at_s // step_s) + 1):
            samples: dict[str, dict[Any, float]] = {}
            for belongs, metric, has, values in series:
                value = values[number] if number < len(values) else None
                if belongs == instance and value is not None:
                    samples.setdefault(metric, {})[has] = value
            now = number * step_s
            evaluator.window.add(now, now, samples)
            found = evaluator.evaluate(now).firing
        active |= {
            (alert.summary, alert.severity)
            for alert in found
            if alert.name == name and severity in (None, alert.severity)
        }
    return len(active)


@pytest.mark.parametrize("case", CASES, ids=[case["name"].split(":")[0] for case in CASES])
def test_evaluator_agrees_with_the_promtool_cases(case: dict[str, Any]) -> None:
    for asked in case["promql_expr_test"]:
        name = re.search(r'alertname="(\w+)"', asked["expr"])[1]  # type: ignore[index]
        severity = re.search(r'severity="(\w+)"', asked["expr"])
        count = firing(case, name, severity[1] if severity else None, seconds(asked["eval_time"]))
        assert bool(count) is bool(asked["exp_samples"]), (asked["expr"], asked["eval_time"], count)


def test_every_rule_has_its_cases() -> None:
    assert Counter(case["name"].split()[0] for case in CASES).keys() == {
        r.name for r in load_alert_rules()
    }


class Clock:
    now_s = 1_700_000_000.0

    def monotonic(self) -> float:
        return self.now_s - 1_600_000_000.0

    def now(self) -> float:
        return self.now_s


def make_serving_metrics(clock: Any) -> Metrics:
    metrics = Metrics(clock=clock)
    metrics.quorum.record_set_health(0, 4, 2, 1)
    return metrics


def test_alert_fires_and_resolves_from_local_metrics() -> None:
    clock = Clock()
    metrics = make_serving_metrics(clock)
    alerts = AlertMonitor("node1:9002", metrics, clock)  # type: ignore[arg-type]
    metrics.drives.set_drive_state("/data/disk1", 0)
    metrics.drives.set_drive_state("/data/disk2", 7)
    alerts.evaluate_if_due(clock.now)
    assert not alerts.pending, "the drives of a node that has just started are still opening"
    clock.now_s += 15
    alerts.evaluate_if_due(clock.now)
    assert not alerts.active and [alert.name for alert in alerts.pending] == ["DriveOffline"]
    for _ in range(6):
        alerts.evaluate_if_due(clock.now)
        clock.now_s += 15
    assert not alerts.pending
    (found,) = alerts.active
    assert (found.name, found.summary) == (
        "DriveOffline",
        "/data/disk2 on node1:9002 is offline",
    )
    assert found.since_s == 1_700_000_000.0
    metrics.drives.set_drive_state("/data/disk2", 0)
    alerts.evaluate_if_due(clock.now)
    assert alerts.active == ()


def test_full_drive_alert_says_how_much_will_be_freed() -> None:
    """The expected summaries are the ones that promtool checks."""
    clock = Clock()
    metrics = make_serving_metrics(clock)
    alerts = AlertMonitor("node1:9000", metrics, clock)  # type: ignore[arg-type]
    for drive, reclaimable in (("/data/disk1", 3 << 19), ("/data/disk2", 0)):
        metrics.drives.set_drive_usage(drive, 1000, 100, 0)
        metrics.drives.set_drive_contents(drive, live=1, reclaimable=reclaimable, unconverted=0)
    for _ in range(2):
        alerts.evaluate_if_due(clock.now)
        clock.now_s += 15
    (asked,) = (test for case in CASES for test in case.get("alert_rule_test", ()))
    expected = [alert["exp_annotations"]["summary"] for alert in asked["exp_alerts"]]
    assert [alert.summary for alert in alerts.pending] == expected


def test_clock_skew_is_detected_from_peer_time() -> None:
    clock = Clock()
    alerts = AlertMonitor("node1:9002", make_serving_metrics(clock), clock)  # type: ignore[arg-type]
    for _ in range(22):
        alerts.evaluate_if_due(lambda: clock.now_s + 60)
        clock.now_s += 15
    assert [alert.name for alert in alerts.active] == ["ClockSkew"]


def test_quantile_interpolates_within_its_bucket() -> None:
    rows = [(1.0, 0.0), (2.0, 10.0), (float("inf"), 10.0)]
    assert histogram_quantile(rows, 0.5) == 1.5
    assert histogram_quantile([(1.0, 0.0), (float("inf"), 3.0)], 0.9) == 1.0
    assert histogram_quantile([], 0.5) == histogram_quantile([(1.0, 0.0)], 0.5) == 0.0


def test_old_samples_are_dropped() -> None:
    window = SampleWindow(["a", "b", "c"])
    for second in range(0, 20_000, 15):
        window.add(second, second, {"a": {(): second}})
    assert PromQuery("increase(a[15m])").evaluate(window) == {(): pytest.approx(900, abs=300)}
    recent, older = 3, 5  # items per sample
    assert count_retained(window) <= 21 * recent + 13 * older
