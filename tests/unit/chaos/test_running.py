"""Tests that faults reach a running cluster only if it has opted in, and that its nodes are restarted."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from chaos.lab import LabError
from chaos.running_clusters import HOLD_FILE, RunningDevCluster


def test_dev_cluster_without_permit_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(LabError, match="start it with `holdfast dev --allow-chaos`"):
        RunningDevCluster(tmp_path).set_up()


def test_reused_pid_is_never_signalled(tmp_path: Path) -> None:
    node = {"s3": "http://127.0.0.1:1", "console": "http://127.0.0.1:2", "peer": "127.0.0.1:3"}
    permit = {"user": "u", "password": "p", "nodes": [node] * 4}
    (tmp_path / "chaos.json").write_text(json.dumps(permit))
    (tmp_path / "node1").mkdir()
    (tmp_path / "node1" / "pid").write_text("1")  # an unrelated process
    world = RunningDevCluster(tmp_path)
    world.set_up()
    assert world.s3_address(1) == ("127.0.0.1", 1) and world.pids(1) == []
    world.poweroff(1)
    assert (tmp_path / "node1" / HOLD_FILE).exists() and not world.is_powered(1)
    world.tear_down()
    assert not (tmp_path / "node1" / HOLD_FILE).exists()
