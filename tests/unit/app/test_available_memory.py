"""Tests that a node fits into the memory of its container, or refuses to start."""

from __future__ import annotations

import pytest

from node.app.launch.prepare import prepare_launch
from node.base.config import cgroup_limits
from node.base.config.sources import resolve_settings
from node.base.errors import ConfigError
from node.base.limits import MIB
from node.runtime.guard.memory_budget import split_memory_limit


@pytest.fixture
def launch(monkeypatch, tmp_path):
    def prepare(available_mib, drives, variables):
        monkeypatch.setattr(cgroup_limits, "available_memory_bytes", lambda: available_mib * MIB)
        monkeypatch.setattr(cgroup_limits, "available_cores", lambda: 16)
        folders = [str(tmp_path / f"disk{number}") for number in range(drives)]
        return prepare_launch(resolve_settings({}, variables, folders=folders)).settings

    return prepare


@pytest.mark.parametrize(
    ("available_mib", "drives", "variables", "limit_mib", "workers"),
    [
        (256, 1, {}, 256, 1),
        (256, 4, {"HOLDFAST_WORKERS": "2"}, 256, 1),
        (384, 4, {"HOLDFAST_MEMORY_LIMIT": "512MiB"}, 384, 1),
        (512, 8, {}, 384, 1),
        (1024, 4, {"HOLDFAST_MEMORY_LIMIT": "8GiB"}, 1024, 6),
        (1200, 32, {}, 1200, 1),
    ],
)
def test_the_limit_is_lowered(launch, available_mib, drives, variables, limit_mib, workers) -> None:
    settings = launch(available_mib, drives, variables)
    assert (settings.memory_limit_bytes, settings.workers) == (limit_mib * MIB, workers)
    assert f"HOLDFAST_MEMORY_LIMIT={limit_mib}MiB" in settings.warnings[-1]
    assert split_memory_limit(limit_mib * MIB, workers, drives).request_bytes > 0


@pytest.mark.parametrize(
    ("drives", "least_mib", "good_mib"), [(1, 256, 512), (16, 448, 896), (32, 1152, 1408)]
)
def test_a_refusal_names_sizes_that_work(launch, tmp_path, drives, least_mib, good_mib) -> None:
    with pytest.raises(ConfigError, match=f"{least_mib} MiB .* {good_mib} MiB"):
        launch(least_mib - 1, drives, {})
    assert not list(tmp_path.iterdir())
    assert launch(least_mib, drives, {}).memory_limit_bytes <= least_mib * MIB
    assert not any("MEMORY" in each for each in launch(good_mib, drives, {}).warnings)
