"""Tests a node's local copy of the identities, which it uses when it starts without a quorum."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec
import pytest

from iam import directory as ops
from iam.errors import AuthError, SealBroken
from iam.model import Directory, KeyStatus
from iam.stored import decode
from node.base import limits
from node.base.errors import Unavailable
from node.services.documents.store import SystemDocument
from node.services.identity.directory_encryption import DOCUMENT, DirectoryCipher, KeyEncryptionKeys
from tests.fakes.virtual_time import SeededRng, run_virtual
from tests.unit.services.identity.identity_cluster import (
    CLUSTER_ID,
    KEKS,
    IdentityCluster,
    MemoryCopies,
    change,
)


def run_scenario(scenario: Callable[[IdentityCluster], Awaitable[None]]) -> None:
    async def main() -> None:
        await scenario(IdentityCluster())

    run_virtual(main())


async def _name(world: IdentityCluster, key: tuple[str, str], number: int = 1) -> str:
    parts = world.request(*key)
    found = await world.identity(number).authenticate(parts, deadline=world.by(5))
    return found.caller.name


async def _power_off(world: IdentityCluster) -> None:
    """Restarts every node, keeping only what is on its drives."""
    await asyncio.sleep(limits.IDENTITY_REFRESH_INTERVAL_S * 2)
    for name in world.names:
        await world.nodes[name].identity.close()
        world.restart(name)
    world.offline.update(world.names)


async def _with_users(world: IdentityCluster) -> tuple[str, str]:
    for number in (1, 2, 3, 4):
        world.identity(number).start()
    key = await world.new_key("ann")
    await _power_off(world)
    return key


def test_users_authenticate_after_a_start_without_quorum() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await _with_users(world)
        world.store.reachable = False
        for number in (1, 2, 3, 4):
            assert not world.identity(number).ready
            world.identity(number).start()
            await asyncio.sleep(0.5)
            assert await _name(world, key, number) == "ann"
            assert (
                world.identity(number).ready
                and world.identity(number).replica.snapshot.version == 2
            )
            assert world.node(number).seen.version == 2
        with pytest.raises(Unavailable):  # the key may exist elsewhere, so it is not denied
            await _name(world, ("HFUNKNOWN", "x" * 20))

    run_scenario(scenario)


def test_hung_quorum_read_delays_startup_only_briefly() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await _with_users(world)
        world.store.hanging = True
        world.identity().start()
        await asyncio.sleep(limits.IDENTITY_STARTUP_QUORUM_TIMEOUT_S + 0.1)
        assert await _name(world, key) == "ann"

    run_scenario(scenario)


def test_quorum_read_takes_precedence_over_the_local_copy() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await _with_users(world)
        other = world.identity(2)
        world.offline = {world.names[0]}
        await change(
            other, ops.set_access_key_status, key[0], KeyStatus.INACTIVE, deadline=world.by(5)
        )
        world.store.delay_s = 1.0
        world.identity().start()
        with pytest.raises(AuthError, match="InvalidAccessKeyId"):
            await _name(world, key)

    run_scenario(scenario)


@pytest.mark.parametrize("write_s", [0.001, 0.2])
@pytest.mark.parametrize("number", [1, 2, 4])
def test_key_stays_disabled_if_the_power_fails_at_the_acknowledgement(number, write_s) -> None:
    async def scenario(world: IdentityCluster) -> None:
        for each in (1, 2, 3, 4):
            world.identity(each).start()
        world.node(number).drives.write_s = write_s
        key = await world.new_key("ann")
        await change(
            world.identity(),
            ops.set_access_key_status,
            key[0],
            KeyStatus.INACTIVE,
            deadline=world.by(5),
        )
        name = world.names[number - 1]
        survivor = MemoryCopies()
        survivor.data = world.drives[name].data
        world.drives[name] = survivor
        world.offline.update(world.names)
        world.store.reachable = False
        world.restart(name).identity.start()
        await asyncio.sleep(limits.IDENTITY_STARTUP_QUORUM_TIMEOUT_S)
        assert world.node(number).replica.snapshot.version == 3
        with pytest.raises((AuthError, Unavailable)):
            await _name(world, key, number)

    run_scenario(scenario)


@pytest.mark.parametrize("timeout_s", [0.3, 5.0])
def test_hung_copy_fails_no_change(timeout_s: float) -> None:
    async def scenario(world: IdentityCluster) -> None:
        world.node(1).drives.write_s = 3600.0
        world.node(2).drives.write_s = 3600.0
        for name in ("ann", "bob"):
            deadline = world.by(timeout_s)
            await change(world.identity(), ops.add_user, name, now_s=1.0, deadline=deadline)
            assert world.clock.monotonic() < deadline
        assert world.node(2).replica.snapshot.version == 2

    run_scenario(scenario)


def test_slow_copy_catches_up_without_a_refresh() -> None:
    async def scenario(world: IdentityCluster) -> None:
        drives = world.node(1).drives
        drives.write_s = 2.0
        await world.new_key("ann")  # two changes, both acknowledged during the first write
        await asyncio.sleep(2 * drives.write_s)
        cipher = DirectoryCipher(KEKS, CLUSTER_ID, SeededRng(1))
        assert cipher.decrypt_local_copy(drives.data)[0] == 2

    run_scenario(scenario)


def test_copy_older_than_a_peers_version_is_not_used() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await _with_users(world)
        world.store.reachable = False
        world.offline.clear()
        world.node(3).published = 9
        world.identity().start()
        await asyncio.sleep(3)
        with pytest.raises(Unavailable):
            await _name(world, key)

    run_scenario(scenario)


def test_older_quorum_version_replaces_a_newer_copy() -> None:
    """The cluster was restored to an earlier state, but this node's drives were not."""

    async def scenario(world: IdentityCluster) -> None:
        await _with_users(world)
        world.store.reachable = False
        world.identity().start()
        await asyncio.sleep(3)
        assert world.identity().replica.snapshot.version == 2 and world.node(1).published == 2
        stored = world.store.documents[DOCUMENT]
        world.store.documents[DOCUMENT] = SystemDocument(stored.data, 1, 0)
        world.store.reachable = True
        await asyncio.sleep(3)
        assert world.identity().replica.snapshot.version == 1 and world.node(1).published == 1

    run_scenario(scenario)


def test_drives_that_failed_get_the_copy_later() -> None:
    async def scenario(world: IdentityCluster) -> None:
        drives = world.node(1).drives
        drives.working = False
        world.identity().start()
        await world.new_key("ann")
        await asyncio.sleep(3)
        assert not drives.data
        drives.working = True
        await asyncio.sleep(3)
        assert drives.data

    run_scenario(scenario)


def test_corrupt_or_foreign_copy_is_not_used() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await _with_users(world)
        world.store.reachable = False
        good = world.node(1).drives.data
        fields = msgspec.msgpack.decode(good)
        forged = msgspec.msgpack.encode(fields | {"version": 900})
        for bad in (forged, good[:-1], good[: len(good) // 2], b"\0", b"x" * 100):
            world.node(1).drives.data = bad
            node = world.restart(world.names[0])
            node.identity.start()
            await asyncio.sleep(3)
            assert not node.identity.ready
            with pytest.raises(Unavailable):
                await _name(world, key)
            await node.identity.close()
        world.node(1).drives.data = good
        stranger = world.restart(world.names[0], KeyEncryptionKeys(own=(b"z" * 32,)))
        stranger.identity.start()
        await asyncio.sleep(3)
        assert not stranger.identity.ready

    run_scenario(scenario)


def test_copy_version_is_authenticated() -> None:
    vault = DirectoryCipher(KEKS, CLUSTER_ID, SeededRng())
    key = vault.new_data_key()
    document = vault.encrypt(Directory(), key)
    copy = vault.encode_local_copy(document, 7, key)
    version, opened = vault.decrypt_local_copy(copy)
    assert (version, decode(opened.plain), opened.data_key) == (7, Directory(), key)
    fields = msgspec.msgpack.decode(copy)
    with pytest.raises(SealBroken):
        vault.decrypt_local_copy(msgspec.msgpack.encode(fields | {"version": 8}))
