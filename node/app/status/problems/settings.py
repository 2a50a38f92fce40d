"""Finds the settings that must be equal on all nodes, but are not."""

from __future__ import annotations

import hmac
from collections.abc import Iterator, Mapping

from node.app.status.reports import NodeReport
from node.base.config.declarations import OPTIONS
from node.base.config.options import Scope, Secret
from node.base.config.settings import Settings
from node.runtime.observe.problems import Problem, make_problem

_KEY = ""  # the name of the digest that identifies the key
_CHECKED_BY_HANDSHAKE = ("cluster_secret", "durability")


def digest_equal_settings(settings: Settings, key: bytes) -> dict[str, bytes]:
    """Returns a digest for each variable. The cluster's `key` keeps others from testing guesses of a password."""
    values: dict[str, object] = {_KEY: ""}
    for option in OPTIONS:
        if option.scope is Scope.EQUAL and option.name not in _CHECKED_BY_HANDSHAKE:
            value = getattr(settings, option.attribute)
            value = sorted(value.items()) if isinstance(value, Mapping) else value
            values[option.env_variable] = value.value if isinstance(value, Secret) else value
    return {
        name: hmac.digest(key, f"setting {name} {value!r}".encode(), "sha256")[:8]
        for name, value in values.items()
    }


def list_setting_problems(
    me: str, mine: Mapping[str, bytes], reports: Mapping[str, NodeReport]
) -> Iterator[Problem]:
    for node, report in reports.items():
        if report.settings.get(_KEY) != mine[_KEY]:
            continue  # it runs 0.3.0, or the cluster secret is being changed
        if names := [
            name for name, digest in mine.items() if report.settings.get(name, digest) != digest
        ]:
            yield make_problem(
                "SettingsDiffer", "", f"{node} and {me} differ in {', '.join(names)}"
            )
