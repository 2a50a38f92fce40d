"""Crash scenarios for DeleteObjects. Each key has its own outcome, and one key is observed."""

from __future__ import annotations

from collections.abc import Sequence

from node.base.errors import HoldfastError
from node.base.model.objects import DeleteRequest
from tests.crash.cluster import COORDINATOR, CrashCluster
from tests.crash.scenario import (
    KEY,
    LARGE_OLD,
    SMALL_OLD,
    Scenario,
    Step,
    observe_object,
    prepare_bucket,
)
from tests.crash.version_scenarios import observe_versions, prepare_versions

_OTHERS = ("a", "z")  # sorted before and after the observed key


def _with_others(prepare: Step) -> Step:
    async def act(world: CrashCluster) -> None:
        await prepare(world)
        for key in _OTHERS:
            await world.put(key, SMALL_OLD, at=4)

    return act


async def _delete_all(world: CrashCluster, deletions: Sequence[DeleteRequest]) -> None:
    """Deletes the keys, and raises the error of `KEY` if there is one."""
    outcomes = await world.on(
        COORDINATOR, lambda o, d: o.delete_batch("bucket", deletions, deadline=d)
    )
    for one, outcome in zip(deletions, outcomes, strict=True):
        if one.key == KEY and isinstance(outcome, HoldfastError):
            raise outcome


async def _by_name(world: CrashCluster) -> None:
    await _delete_all(world, [DeleteRequest(key=key) for key in ("a", KEY, "not there", "z")])


async def _by_id(world: CrashCluster) -> None:
    page = await world.on(COORDINATOR, lambda o, d: o.list_versions("bucket", deadline=d))
    newest = world.notes["version"]
    wanted = [v for v in page.versions if v.key != KEY or v.version_id != newest]
    await _delete_all(world, [DeleteRequest(key=v.key, version=v.version_id) for v in wanted])


async def _newest(world: CrashCluster) -> None:
    """Deletes the newest version, so that an older one becomes current."""
    wanted = [
        DeleteRequest(key="not there"),
        DeleteRequest(key=KEY, version=world.notes["version"]),
    ]
    await _delete_all(world, wanted)


BULK_SCENARIOS = [
    Scenario(
        name="delete-many",
        prepare=_with_others(prepare_bucket(SMALL_OLD)),
        act=_by_name,
        observe=observe_object,
        states={"old": SMALL_OLD, "new": None},
    ),
    Scenario(
        name="delete-many-large",
        prepare=_with_others(prepare_bucket(LARGE_OLD)),
        act=_by_name,
        observe=observe_object,
        states={"old": LARGE_OLD, "new": None},
    ),
    Scenario(
        name="delete-many-versioned",
        prepare=_with_others(prepare_versions(SMALL_OLD)),
        act=_by_name,
        observe=observe_versions,
        states={"old": (SMALL_OLD, SMALL_OLD), "new": (None, None, SMALL_OLD)},
    ),
    Scenario(
        name="delete-many-versions",
        prepare=_with_others(prepare_versions(SMALL_OLD, LARGE_OLD)),
        act=_by_id,
        observe=observe_versions,
        states={"old": (LARGE_OLD, LARGE_OLD, SMALL_OLD), "new": (LARGE_OLD, LARGE_OLD)},
    ),
    Scenario(
        name="delete-many-current",
        prepare=_with_others(prepare_versions(SMALL_OLD, LARGE_OLD)),
        act=_newest,
        observe=observe_versions,
        states={"old": (LARGE_OLD, LARGE_OLD, SMALL_OLD), "new": (SMALL_OLD, SMALL_OLD)},
    ),
]
