"""Tests the tracking of when access keys were last used."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from iam import directory as ops
from node.base.errors import QuorumLost
from node.base.limits import KEY_USE_RECORD_INTERVAL_S, KEY_USE_RESOLUTION_S
from node.services.identity.key_usage import KeyLastUsed
from tests.fakes.virtual_time import run_virtual
from tests.unit.services.identity.identity_cluster import (
    REGION,
    ROOT_PASSWORD,
    ROOT_USER,
    IdentityCluster,
    change,
)

USES = "config/iam/uses"


def run_scenario(scenario: Callable[[IdentityCluster], Awaitable[None]]) -> None:
    async def main() -> None:
        await scenario(IdentityCluster())

    run_virtual(main())


async def use(world: IdentityCluster, key: tuple[str, str], node: int = 1) -> None:
    await world.identity(node).authenticate(world.request(*key), deadline=world.by(5))


async def seen(world: IdentityCluster, key: tuple[str, str], node: int) -> KeyLastUsed | None:
    return (await world.identity(node).key_usage.read_last_used(key[:1], deadline=world.by(5))).get(
        key[0]
    )


async def store(world: IdentityCluster, *nodes: int) -> None:
    """Runs the job that stores key usage, concurrently on the given nodes."""
    await asyncio.gather(
        *(
            world.identity(node).flush_key_usage(deadline=world.by(5))
            for node in nodes
            if world.identity(node).key_usage.needs_flush()
        )
    )


def versions(world: IdentityCluster) -> int:
    found = world.store.documents.get(USES)
    return 0 if found is None else found.version


def test_a_use_is_known_at_every_node_and_after_every_restart() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key, other = await world.new_key("anna"), await world.new_key("otto")
        began = int(world.clock.now())
        await use(world, key, node=2)
        assert await seen(world, key, 2) == KeyLastUsed(began, "s3", REGION)
        await store(world, 1, 2)
        for name in world.names:
            world.restart(name)
        for node in (1, 2, 3, 4):
            assert await seen(world, key, node) == KeyLastUsed(began, "s3", REGION)
            assert await seen(world, other, node) is None

    run_scenario(scenario)


def test_busy_key_causes_one_write_per_quarter_hour() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("anna")
        for _ in range(4 * KEY_USE_RESOLUTION_S // KEY_USE_RECORD_INTERVAL_S):
            for node in (1, 2, 3, 4):
                await use(world, key, node)
            await store(world, 1, 2, 3, 4)
            await asyncio.sleep(KEY_USE_RECORD_INTERVAL_S)
        assert 4 <= versions(world) <= 5
        found = await seen(world, key, 3)
        assert found is not None and world.clock.now() - found.at_s <= KEY_USE_RECORD_INTERVAL_S + 1

    run_scenario(scenario)


def test_concurrent_writers_lose_no_usage() -> None:
    async def scenario(world: IdentityCluster) -> None:
        keys = [await world.new_key(f"user{node}") for node in (1, 2, 3, 4)]
        for node, key in enumerate(keys, 1):
            await use(world, key, node)
        for _ in keys:  # nodes that lose the race retry
            await store(world, 1, 2, 3, 4)
        world.restart(world.names[0])
        assert None not in [await seen(world, key, 1) for key in keys]

    run_scenario(scenario)


def test_deleted_keys_are_dropped_and_root_is_not_tracked() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key, other = await world.new_key("anna"), await world.new_key("otto")
        await use(world, key)
        await store(world, 1)
        await change(world.identity(), ops.remove_user, "anna", deadline=world.by(5))
        await use(world, other)
        await store(world, 1)
        assert await seen(world, key, 2) is None and await seen(world, other, 2) is not None
        await use(world, (ROOT_USER, ROOT_PASSWORD))
        assert not world.identity().key_usage.needs_flush()

    run_scenario(scenario)


def test_future_timestamp_is_corrected() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("anna")
        now_s, uses = world.clock.now, world.identity().key_usage
        ahead = lambda: now_s() + 10 * 365 * 86400.0  # noqa: E731
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(world.clock, "now", ahead, raising=False)
            uses.record_use(key[0], "s3", REGION)
            await store(world, 1)
        await use(world, key)
        await store(world, 1)
        found = await seen(world, key, 2)
        assert found is not None and abs(found.at_s - world.clock.now()) < 60

    run_scenario(scenario)


def test_requests_are_served_while_uses_cannot_be_stored() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("anna")
        world.store.reachable = False
        await use(world, key)
        with pytest.raises(QuorumLost):
            await world.identity().key_usage.flush({key[0]}, deadline=world.by(5))
        with pytest.raises(QuorumLost):  # an error, not "never used"
            await seen(world, key, 1)
        world.store.reachable = True
        await store(world, 1)
        assert await seen(world, key, 2) is not None

    run_scenario(scenario)
