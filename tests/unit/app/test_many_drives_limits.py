"""Tests the limits that depend on a node's number of drives: memory, catalog caches and open files."""

from __future__ import annotations

import re

import pytest

from node.app.open_files import describe_low_open_file_limit
from node.base.config import cgroup_limits
from node.base.config.settings import InvalidConfig, Settings, load_settings
from node.base.limits import GIB, MAX_NODE_DRIVES, METRIC_CHILDREN, MIB
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.runtime.guard.memory_budget import MemoryBudget, split_memory_limit
from node.runtime.guard.policy import DRIVE_OPERATIONS


@pytest.fixture(autouse=True)
def large_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cgroup_limits, "available_cores", lambda: 16)
    monkeypatch.setattr(cgroup_limits, "available_memory_bytes", lambda: 32 * GIB)


def load(drives: int, **variables: object) -> Settings:
    needed = {
        "VOLUMES": f"/data/disk{{1...{drives}}}",
        "ROOT_USER": "root-of-it",
        "ROOT_PASSWORD": "a long enough password",
    }
    return load_settings(environ={f"HOLDFAST_{k}": str(v) for k, v in (needed | variables).items()})


def split(settings: Settings) -> MemoryBudget:
    drives = len(settings.local_drive_paths)
    return split_memory_limit(settings.memory_limit_bytes, settings.workers, drives)


@pytest.mark.parametrize(("drives", "limit_mib"), [(1, 512), (4, 512), (24, 1152), (60, 2304)])
def test_the_default_limit_grows_with_the_drives_and_requests_keep_their_share(
    drives: int, limit_mib: int
) -> None:
    settings = load(drives, WORKERS=1)
    assert (settings.memory_limit_bytes, settings.warnings) == (limit_mib * MIB, ())
    assert split(settings) == MemoryBudget(
        arena_bytes=192 * MIB,
        request_bytes=152 * MIB,
        drive_cache_bytes=4 * MIB,
        record_cache_bytes=24 * MIB,
    )


def test_drives_take_memory_from_the_default_number_of_workers() -> None:
    small, large = load(4), load(60)
    assert (small.workers, large.workers) == (16, 11)
    assert large.memory_limit_bytes <= small.memory_limit_bytes == 8 * GIB


@pytest.mark.parametrize(("limit", "workers"), [("256MiB", 1), ("512MiB", 1), ("640MiB", 3)])
def test_a_low_limit_of_a_released_version_keeps_its_budget_and_warns(
    limit: str, workers: int
) -> None:
    settings = load(16, MEMORY_LIMIT=limit, WORKERS=workers)
    assert split(settings) == split(load(4, MEMORY_LIMIT=limit, WORKERS=workers))
    (warning,) = settings.warnings
    (advised,) = re.findall(r"set it to (\d+MiB)", warning)
    assert load(16, MEMORY_LIMIT=advised, WORKERS=workers).warnings == ()


@pytest.mark.parametrize("workers", [1, 3, 64])
@pytest.mark.parametrize("drives", [18, 24, 60, 64])
def test_a_limit_that_is_too_small_is_refused_with_one_that_works(
    drives: int, workers: int
) -> None:
    with pytest.raises(InvalidConfig, match=f"{drives} drives") as refused:
        load(drives, MEMORY_LIMIT="512MiB", WORKERS=workers)
    least, advised = map(int, re.findall(r"(\d+)MiB", str(refused.value)))
    with pytest.raises(InvalidConfig):
        load(drives, MEMORY_LIMIT=f"{least - 1}MiB", WORKERS=workers)
    for limit_mib in (least, advised, 4 * advised):
        budget = split(load(drives, MEMORY_LIMIT=f"{limit_mib}MiB", WORKERS=workers))
        assert budget.request_bytes >= 16 * MIB and budget.arena_bytes >= 48 * MIB
        serving = workers * (budget.arena_bytes + budget.request_bytes + budget.record_cache_bytes)
        assert serving + drives * (28 * MIB + budget.drive_cache_bytes) <= limit_mib * MIB


@pytest.mark.parametrize(
    ("drives", "limit", "cache_mib"),
    [(4, "1GiB", 12), (4, "64GiB", 256), (24, "8GiB", 22), (60, "8GiB", 10)],
)
def test_catalog_caches_share_the_spare_memory(drives: int, limit: str, cache_mib: int) -> None:
    assert split(load(drives, MEMORY_LIMIT=limit, WORKERS=1)).drive_cache_bytes == cache_mib * MIB


def test_more_drives_than_heartbeats_can_describe_are_refused() -> None:
    drives = len(load(MAX_NODE_DRIVES).local_drive_paths)
    beat = pb.Beat(versions={"drives_online": 2**drives - 1})
    assert pb.Beat.FromString(beat.SerializeToString()).versions["drives_online"] == 2**drives - 1
    with pytest.raises(InvalidConfig, match="66 drives per node, but the limit is 64"):
        load(66)


def test_metrics_have_room_for_every_operation_of_every_drive() -> None:
    assert MAX_NODE_DRIVES * len(DRIVE_OPERATIONS) <= METRIC_CHILDREN


def test_the_need_for_open_files_grows_with_drives_and_workers() -> None:
    assert "4096" in describe_low_open_file_limit(4096, workers=1, drives=4)
    assert not describe_low_open_file_limit(16_384, workers=1, drives=60)
    assert not describe_low_open_file_limit(16_384, workers=32, drives=4)
    assert describe_low_open_file_limit(16_384, workers=32, drives=60)
    assert not describe_low_open_file_limit(65_536, workers=256, drives=MAX_NODE_DRIVES)
