"""Loads settings from a valid environment with some values changed."""

from __future__ import annotations

import pytest

from node.base.config.settings import InvalidConfig, Settings, load_settings

ENVIRONMENT = {
    "HOLDFAST_VOLUMES": "node{1...4}:9002/data/disk{1...4}",
    "HOLDFAST_NODE": "node2:9002",
    "HOLDFAST_ROOT_USER": "admin",
    "HOLDFAST_ROOT_PASSWORD": "long-enough",
}


def load_with(**changes: str | None) -> Settings:
    environment = dict(ENVIRONMENT)
    for name, value in changes.items():
        if value is None:
            environment.pop(f"HOLDFAST_{name}", None)
        else:
            environment[f"HOLDFAST_{name}"] = value
    return load_settings({}, environment)


def problems_with(**changes: str | None) -> str:
    with pytest.raises(InvalidConfig) as caught:
        load_with(**changes)
    return "\n".join(caught.value.problems)
