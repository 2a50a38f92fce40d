"""Reads the alert rules and the metric names in PromQL expressions, for the alert and dashboard tests."""

from __future__ import annotations

import re
from copy import deepcopy
from dataclasses import dataclass
from functools import cache
from typing import Any

import msgspec.yaml
from prometheus_client.core import Metric

from node.runtime.observe.metrics import Metrics
from tests import ROOT

CASES = ROOT / "monitoring/alerts_test.yml"
_NAME = re.compile(r"\b(?:rustfs|holdfast)_[a-z0-9_]+")


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """One alert rule, with the comment above it."""

    name: str
    expr: str
    hold: str  # the `for` duration, or ""
    labels: dict[str, str]
    annotations: dict[str, str]
    comment: str


@cache
def read_cases() -> list[dict[str, Any]]:
    """Returns the rule tests that promtool runs."""
    return msgspec.yaml.decode(CASES.read_bytes())["tests"]


@cache
def read_rules() -> list[Rule]:
    text = (ROOT / "alerts.yml").read_text()
    comments = re.findall(r"((?:^ *#.*\n)*)^ *- alert: (\w+)$", text, re.MULTILINE)
    found: list[dict[str, Any]] = [
        rule for group in msgspec.yaml.decode(text)["groups"] for rule in group["rules"]
    ]
    assert [name for _, name in comments] == [rule["alert"] for rule in found]
    return [
        Rule(
            name=rule["alert"],
            expr=rule["expr"],
            hold=rule.get("for", ""),
            labels=rule["labels"],
            annotations=rule["annotations"],
            comment=comment,
        )
        for (comment, _), rule in zip(comments, found, strict=True)
    ]


def metric_names(expression: str) -> set[str]:
    return set(_NAME.findall(expression))


def label_names(family: Metric) -> set[str]:
    """Returns the label names of a metric family, even if it has no samples yet."""
    copy = deepcopy(family)
    if family.type == "histogram":
        copy.add_metric(["any"] * 9, [("+Inf", 0)], 0)
    else:
        copy.add_metric(["any"] * 9, 0)
    return set(copy.samples[-1].labels)


@cache
def exported_names() -> dict[str, Metric]:
    """Maps every sample name that a node can export to its metric family."""
    names = {}
    for family in Metrics().registry.collect():
        if family.type == "histogram":
            suffixes = ["_bucket", "_sum", "_count"]
        else:
            suffixes = ["_total"] if family.type == "counter" else [""]
        names.update({family.name + suffix: family for suffix in suffixes})
    return names
