"""Parses the Grafana dashboard and the systemd unit."""

from __future__ import annotations

import json
from typing import Any

from tests.unit.project import documents
from tests.unit.project.alert_rules import ROOT

DASHBOARD: dict[str, Any] = json.loads((ROOT / "monitoring/grafana/holdfast.json").read_text())
PANELS: list[dict[str, Any]] = [p for p in DASHBOARD["panels"] if p["type"] != "row"]


def expressions() -> list[str]:
    return [target["expr"] for panel in PANELS for target in panel["targets"]]


def unit() -> str:
    return documents.read_document("deploy/packages/holdfast.service")
