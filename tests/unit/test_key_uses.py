"""When access keys were last used: known at every node, kept over restarts, and nearly free."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from node.errors import QuorumLost
from node.identity.key_usage import KeyUse
from node.limits import KEY_USE_RECORD_INTERVAL_S, KEY_USE_RESOLUTION_S
from tests.fakes.virtual_time import run_virtual
from tests.unit.identity_world import REGION, ROOT_PASSWORD, ROOT_USER, World

USES = "config/iam/uses"


def in_world(story: Callable[[World], Awaitable[None]]) -> None:
    async def main() -> None:
        await story(World())

    run_virtual(main())


async def use(world: World, key: tuple[str, str], node: int = 1) -> None:
    await world.identity(node).authenticate(world.request(*key), deadline=world.by(5))


async def seen(world: World, key: tuple[str, str], node: int) -> KeyUse | None:
    return (await world.identity(node).uses.known(deadline=world.by(5))).get(key[0])


async def store(world: World, *nodes: int) -> None:
    """What the job does at these nodes, all at once."""
    await asyncio.gather(
        *(
            world.identity(node).store_uses(deadline=world.by(5))
            for node in nodes
            if world.identity(node).uses.is_due()
        )
    )


def versions(world: World) -> int:
    found = world.store.documents.get(USES)
    return 0 if found is None else found.version


def test_a_use_is_known_at_every_node_and_after_every_restart() -> None:
    async def story(world: World) -> None:
        key, other = await world.new_key("anna"), await world.new_key("otto")
        began = int(world.clock.now())
        await use(world, key, node=2)
        assert await seen(world, key, 2) == KeyUse(began, "s3", REGION)
        await store(world, 1, 2)
        for name in world.names:
            world.restart(name)
        for node in (1, 2, 3, 4):
            assert await seen(world, key, node) == KeyUse(began, "s3", REGION)
            assert await seen(world, other, node) is None

    in_world(story)


def test_a_busy_key_costs_a_write_in_a_quarter_of_an_hour_whichever_nodes_it_asks() -> None:
    async def story(world: World) -> None:
        key = await world.new_key("anna")
        for _ in range(4 * KEY_USE_RESOLUTION_S // KEY_USE_RECORD_INTERVAL_S):
            for node in (1, 2, 3, 4):
                await use(world, key, node)
            await store(world, 1, 2, 3, 4)
            await asyncio.sleep(KEY_USE_RECORD_INTERVAL_S)
        assert 4 <= versions(world) <= 5
        found = await seen(world, key, 3)
        assert found is not None and world.clock.now() - found.at_s <= KEY_USE_RECORD_INTERVAL_S + 1

    in_world(story)


def test_nodes_that_write_at_once_lose_nothing() -> None:
    async def story(world: World) -> None:
        keys = [await world.new_key(f"user{node}") for node in (1, 2, 3, 4)]
        for node, key in enumerate(keys, 1):
            await use(world, key, node)
        for _ in keys:  # the slower ones try again
            await store(world, 1, 2, 3, 4)
        world.restart(world.names[0])
        assert None not in [await seen(world, key, 1) for key in keys]

    in_world(story)


def test_removed_keys_are_forgotten_and_others_never_noted() -> None:
    async def story(world: World) -> None:
        key, other = await world.new_key("anna"), await world.new_key("otto")
        await use(world, key)
        await store(world, 1)
        await world.identity().changes.delete_user("anna", deadline=world.by(5))
        await use(world, other)
        await store(world, 1)
        assert set(await world.identity(2).uses.known(deadline=world.by(5))) == {other[0]}
        await use(world, (ROOT_USER, ROOT_PASSWORD))
        assert not world.identity().uses.is_due()

    in_world(story)


def test_a_clock_that_was_ahead_does_not_stay_right_for_ever() -> None:
    async def story(world: World) -> None:
        key = await world.new_key("anna")
        now_s, uses = world.clock.now, world.identity().uses
        ahead = lambda: now_s() + 10 * 365 * 86400.0  # noqa: E731
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(world.clock, "now", ahead, raising=False)
            uses.note(key[0], "s3", REGION)
            await store(world, 1)
        await use(world, key)
        await store(world, 1)
        found = await seen(world, key, 2)
        assert found is not None and abs(found.at_s - world.clock.now()) < 60

    in_world(story)


def test_requests_are_served_while_uses_cannot_be_stored() -> None:
    async def story(world: World) -> None:
        key = await world.new_key("anna")
        world.store.reachable = False
        await use(world, key)
        with pytest.raises(QuorumLost):
            await world.identity().uses.store({key[0]}, deadline=world.by(5))
        with pytest.raises(QuorumLost):  # never "it was not used"
            await seen(world, key, 1)
        world.store.reachable = True
        await store(world, 1)
        assert await seen(world, key, 2) is not None

    in_world(story)
