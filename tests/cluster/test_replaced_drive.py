"""Wipes a drive under load, and checks that it is refused until accepted, then rebuilt without loss."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from .dev_cluster import DevCluster
from .ledger_client import LedgerClient

pytestmark = [pytest.mark.light, pytest.mark.timeout(400)]
VICTIM, DISK = 4, 1


@pytest.fixture
def world() -> Iterator[DevCluster]:
    """Four nodes with two drives each (4+4)."""
    with DevCluster(nodes=4, drives=2) as world:
        yield world


def drive_state(world: DevCluster) -> tuple[str, str]:
    """Returns the state and id of the wiped drive, as node 1 reports them."""
    status = json.loads(world.command("status", "--json"))
    node = status["nodes"][VICTIM - 1]
    drive = node["drives"][DISK - 1]
    return drive["state"], drive["drive_id"]


def test_drive_wiped_under_load_is_accepted_and_rebuilt(world: DevCluster, tmp_path: Path) -> None:
    world.client().create_bucket(Bucket="ledger")
    ledger = LedgerClient(world, tmp_path / "journal", *world.numbers)
    ledger.start("--large", str(1 << 20))
    world.until(lambda: len(list(world.drive(VICTIM, DISK).glob("shards/*/*"))) > 3, "some shards")
    _, before = drive_state(world)
    path = world.drive(VICTIM, DISK)
    for child in path.iterdir():
        shutil.rmtree(child) if child.is_dir() else child.unlink()

    # An empty directory may be an unmounted drive, so the node refuses it and logs the command that accepts it.
    world.until(lambda: drive_state(world)[0] == "unformatted", "the drive to be found empty")
    world.until(lambda: "holdfast drive accept" in world.log(VICTIM), "the remedy")
    left = {child.name for child in path.iterdir()}
    assert "format.json" not in left

    world.command("drive", "accept", f"{world.name(VICTIM)}:{path}")
    world.until(lambda: "drive rebuild finished" in world.log(VICTIM), "the rebuild", 180)
    state, after = drive_state(world)
    assert state == "online" and after != before, "a new drive, not the old one emptied"

    ledger.wait_for_writes(20)
    written = ledger.stop()
    assert written["failed"] <= len(written["operations"]) // 100, written["failures"]
    world.wait_repaired(120)
    ledger.verify(1, 2, 3, 4)

    # With two other nodes offline, every object needs the rebuilt shards.
    world.kill(1)
    world.kill(2)
    world.wait_ready(3, 4, what="ready")
    ledger.verify(3, 4)
    assert "Traceback" not in world.log(VICTIM)
