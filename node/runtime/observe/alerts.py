"""Evaluates the rules of alerts.yml on a node's own metrics, so that the console shows alerts without Prometheus.

Where a rule aggregates over all nodes, each node sees only its own part.
"""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

import msgspec
import msgspec.yaml

from node.runtime.observe.promql import PromQuery, parse_duration
from node.runtime.observe.samples import FINE_S, Labels, SampleWindow

NODE_NOT_SERVING = "NodeNotServing"
# A node cannot report that no node is running, and it names each problem by its own code.
_PROMETHEUS_ONLY = ("AllNodesDown", "ActionRequired")
# The one template block that summaries may use. It adds the positive value of a gauge with the alert's labels.
_GAUGE_BLOCK = re.compile(
    r' ?{{- with printf "(?P<metric>\w+){.*?\| query }}(?P<before>.*?)'
    r"{{ \. \| first \| value \| humanize1024 }}(?P<after>.*?){{ end }}"
)


class AlertRule(NamedTuple):
    """A compiled alert rule. It fires when `query` has returned a series for `hold_s`."""

    name: str
    severity: str
    hold_s: float
    summary: str
    query: PromQuery
    remedy: str


@cache
def load_alert_rules() -> tuple[AlertRule, ...]:
    document = msgspec.yaml.decode((Path(__file__).with_name("static") / "alerts.yml").read_bytes())
    return tuple(
        AlertRule(
            rule["alert"],
            rule["labels"]["severity"],
            parse_duration(rule.get("for", "0s")),
            rule["annotations"]["summary"],
            PromQuery(rule["expr"]),
            rule["annotations"]["remediation"],
        )
        for group in document["groups"]
        for rule in group["rules"]
        if rule["alert"] not in _PROMETHEUS_ONLY
    )


class Alert(msgspec.Struct, array_like=True, frozen=True):
    """A firing or pending alert. Sent between nodes, so fields are only appended. `since_s` is wall clock time."""

    name: str
    severity: str
    summary: str
    since_s: float
    key: str = (
        ""  # the same while measured values change, and on all nodes that see the same problem
    )
    drive: str = ""
    cause: str = ""  # only in notifications
    losses: int = 0  # the number of objects, for ObjectsUnreadable
    subject: str = ""  # as in node.runtime.observe.problems
    remedy: str = ""

    def find_remedy(self) -> str:
        """Returns its remedy, or that of its rule if it comes from a node of 0.3.0."""
        rules = (
            r for r in load_alert_rules() if (r.name, r.severity) == (self.name, self.severity)
        )
        return self.remedy or next((rule.remedy for rule in rules), "see the runbook")


def build_not_serving_alert(node: str, since_s: float, cause: str) -> Alert:
    """Returns the alert of a node that exits before it can evaluate any rule."""
    rule = next(each for each in load_alert_rules() if each.name == NODE_NOT_SERVING)
    fields = {"instance": node}
    summary, key = _fill_template(rule.summary, fields), _build_key(rule, fields)
    return Alert(rule.name, rule.severity, summary, since_s, key, cause=cause)


def _build_key(rule: AlertRule, fields: dict[str, str]) -> str:
    subject = _fill_template(_GAUGE_BLOCK.sub("", rule.summary), fields)
    return f"{rule.name} {rule.severity} {subject}"


def _name_subject(rule: AlertRule, fields: dict[str, str]) -> str:
    """Returns what the rule's summary is about, under the name that the status uses."""
    if fields.get("kind") == "drive":
        return fields["instance"] + fields["name"]
    if "drive" in fields:  # a node also counts the corrupt blocks of its peers' drives
        return fields["instance"] * fields["drive"].startswith("/") + fields["drive"]
    if "set" in fields:
        return f"set {fields['set']}"
    labels = re.findall(r"\$labels\.(\w+)", rule.summary)
    return " ".join(fields.get(label, "") for label in labels if label != "kind")


def _fill_template(text: str, fields: dict[str, str]) -> str:
    return re.sub(r"{{ \$(?:labels\.)?(\w+) }}", lambda m: fields.get(m[1], ""), text)


class EvaluationResult(NamedTuple):
    """The result of an evaluation. An alert is pending until its condition has held for the time in its rule."""

    firing: tuple[Alert, ...]
    pending: tuple[Alert, ...]


class RuleEvaluator:
    """Evaluates all rules on `window`, and tracks for how long each result has held."""

    def __init__(self, instance: str) -> None:
        self._instance = instance
        self._rules = load_alert_rules()
        self._since: dict[tuple[AlertRule, Labels], float] = {}
        reads = [each for rule in self._rules for each in rule.query.lookback_s.items()]
        self.metric_names = {name for name, _ in reads}
        blocks = (_GAUGE_BLOCK.search(rule.summary) for rule in self._rules)
        self.metric_names |= {block["metric"] for block in blocks if block}
        self.window = SampleWindow({name for name, seconds in reads if seconds > FINE_S})

    def evaluate(self, now: float) -> EvaluationResult:
        results = {
            (rule, labels): value
            for rule in self._rules
            for labels, value in rule.query.evaluate(self.window).items()
        }
        self._since = {key: self._since.get(key, now) for key in results}
        firing: list[Alert] = []
        pending: list[Alert] = []
        for (rule, labels), value in results.items():
            age_s = now - self._since[rule, labels]
            summary = self._render_summary(rule, labels, value)
            fields = dict(labels, instance=self._instance)
            key, drive = _build_key(rule, fields), fields.get("drive", "")
            since_s = self.window.time_s - age_s
            losses = int(value) if rule.name == "ObjectsUnreadable" else 0
            known = rule.name, rule.severity, summary, since_s, key, drive
            subject = _name_subject(rule, fields)
            alert = Alert(*known, losses=losses, subject=subject, remedy=rule.remedy)
            (firing if age_s >= rule.hold_s else pending).append(alert)
        return EvaluationResult(tuple(firing), tuple(pending))

    def _render_summary(self, rule: AlertRule, labels: Labels, value: float) -> str:
        fields = dict(labels, instance=self._instance, value=f"{value:.0f}")
        text = _GAUGE_BLOCK.sub(lambda block: self._render_gauge_block(block, labels), rule.summary)
        return _fill_template(text, fields)

    def _render_gauge_block(self, block: re.Match[str], labels: Labels) -> str:
        for series, value in PromQuery(block["metric"]).evaluate(self.window).items():
            if value > 0 and set(labels) <= set(series):
                return f"{block['before']}{_format_with_binary_prefix(value)}{block['after']}"
        return ""


def _format_with_binary_prefix(value: float) -> str:
    """Formats a number as Prometheus' humanize1024 does."""
    prefix = ""
    for larger in ("ki", "Mi", "Gi", "Ti", "Pi"):
        if value >= 1024:
            value, prefix = value / 1024, larger
    return f"{value:.4g}{prefix}"
