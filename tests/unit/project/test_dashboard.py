"""Tests the metrics, labels and panel layout of the Grafana dashboard."""

from __future__ import annotations

import json
import re

from tests.unit.project.alert_rules import exported_names, label_names, metric_names
from tests.unit.project.deployment_files import DASHBOARD, PANELS, expressions


def test_dashboard_uses_only_exported_metrics() -> None:
    named = set().union(*map(metric_names, expressions()))
    named |= metric_names(json.dumps(DASHBOARD["templating"]))
    assert named <= exported_names().keys(), named - exported_names().keys()


def test_dashboard_shows_every_metric() -> None:
    exported = exported_names()
    shown = {exported[name].name for expr in expressions() for name in metric_names(expr)}
    assert {family.name for family in exported.values()} == shown


def test_labels_in_expressions_and_legends_exist() -> None:
    exported = exported_names()
    for panel in PANELS:
        for target in panel["targets"]:
            allowed = {"instance", "job", "le"}
            for name in metric_names(target["expr"]):
                allowed |= label_names(exported[name])
            used = set(re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]))
            used |= set(re.findall(r"[{,](\w+)[!=]", target["expr"]))
            for group in re.findall(r"by \(([^)]*)\)", target["expr"]):
                used |= {label.strip() for label in group.split(",")}
            assert used <= allowed, (panel["title"], used - allowed)


def test_panels_have_titles_and_unique_ids_and_do_not_overlap() -> None:
    taken: set[tuple[int, int]] = set()
    for panel in DASHBOARD["panels"]:
        place = panel["gridPos"]
        assert panel["title"] and place["x"] + place["w"] <= 24
        cells = {
            (place["x"] + dx, place["y"] + dy)
            for dx in range(place["w"])
            for dy in range(place["h"])
        }
        assert not cells & taken, panel["title"]
        taken |= cells
    identities = [panel["id"] for panel in DASHBOARD["panels"]]
    assert len(identities) == len(set(identities))
