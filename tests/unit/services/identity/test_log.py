"""Tests the log that stores a large IAM directory: conversion, compaction, faults, copies and counted work."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Callable

import msgspec
import pytest

from iam import directory as ops
from iam import policies, stored
from iam.errors import AuthError, IamError, LimitExceeded
from iam.model import Directory, KeyStatus
from node.base import limits
from node.base.errors import OutcomeUnknown, QuorumLost, Unavailable
from node.services.documents.store import SystemDocument
from node.services.identity import directory_log
from node.services.identity.directory_encryption import DOCUMENT, KeyEncryptionKeys
from node.services.identity.directory_store import SEGMENT_PREFIX
from node.services.identity.replica import IdentityUnreadable
from tests.unit.iam.directory_changes import make_random_change, policy_text
from tests.unit.services.identity.identity_cluster import (
    KEKS,
    REGION,
    IdentityCluster,
    change,
    create_user,
)
from tests.unit.services.identity.scenarios import SECRET, add_users, count_leaf_reads, run_scenario


@pytest.fixture
def small_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a few changes fill the head, and a few users need several segments."""
    monkeypatch.setattr(limits, "IDENTITY_HEAD_BYTES", 1500)
    monkeypatch.setattr(directory_log, "MAX_COPY_BYTES", 4000)


async def fill(world: IdentityCluster, users: int) -> None:
    """Stores the users as a single document, as an older release would have."""
    world.is_finalized = False
    await change(world.identity(), add_users, range(users), deadline=world.by(9))
    world.is_finalized = True


def list_segments(world: IdentityCluster) -> set[str]:
    return {name for name in world.store.documents if name.startswith(SEGMENT_PREFIX)}


def stored_format(world: IdentityCluster) -> int:
    return int(msgspec.msgpack.decode(world.store.documents[DOCUMENT].data)["format"])


async def read_directory(world: IdentityCluster, number: int) -> Directory:
    await asyncio.sleep(0.001)
    return (await world.node(number).replica.read_fresh_snapshot(deadline=world.by(9))).directory


async def load_from_scratch(world: IdentityCluster) -> Directory:
    world.restart(world.names[-1])
    return await read_directory(world, len(world.names))


def assert_no_garbage(world: IdentityCluster, number: int = 1) -> None:
    head = world.node(number).replica.snapshot.head
    needed, allowed = (
        {f"{SEGMENT_PREFIX}{head.origin}-{each}" for each in numbers}
        for numbers in (range(head.first, head.end), range(head.deleted, head.end + 1))
    )
    assert needed <= list_segments(world) <= allowed


# ---- conversion ------------------------------------------------------------------------------------
@pytest.mark.usefixtures("small_log")
def test_released_format_is_kept_until_no_older_release_can_need_it() -> None:
    async def scenario(world: IdentityCluster) -> None:
        await create_user(world.identity(), "small", deadline=world.by(9))
        assert stored_format(world) == 1
        await fill(world, 20)
        for name, is_finalized, old in (("a", False, []), ("b", True, ["old"]), ("c", True, [])):
            assert stored_format(world) == 1 and not list_segments(world)
            world.is_finalized, world.old = is_finalized, old
            await create_user(world.identity(2), name, deadline=world.by(9))
        assert stored_format(world) == 2 and len(list_segments(world)) > 2
        assert len((await load_from_scratch(world)).users) == 24
        for document in world.store.documents.values():
            assert SECRET.encode() not in document.data and b"user0" not in document.data

    run_scenario(scenario)


@pytest.mark.usefixtures("small_log")
def test_changes_go_ahead_while_segments_cannot_be_stored() -> None:
    def refuse_segments(step: str, name: str) -> None:
        if step == "write" and name != DOCUMENT and not name.endswith("-0"):
            raise QuorumLost("another erasure set is offline")

    async def scenario(world: IdentityCluster) -> None:
        await fill(world, 20)
        world.identity().start()
        for phase, wanted_format in (("conversion", 1), ("segment", 2)):
            world.store.on_step = refuse_segments
            for number in range(8):
                await create_user(world.identity(), f"{phase}{number}", deadline=world.by(9))
            assert stored_format(world) == wanted_format
            world.store.on_step = lambda step, name: None
            await asyncio.sleep(61)
            assert bool(list_segments(world)) == (wanted_format == 2)
            await create_user(world.identity(), phase, deadline=world.by(9))
        await world.identity().close()
        assert len((await load_from_scratch(world)).users) == 38
        assert_no_garbage(world)

    run_scenario(scenario)


# ---- faults ----------------------------------------------------------------------------------------
class PowerOff(Exception):
    """Ends a change at once. No product code handles it."""


@pytest.mark.system
@pytest.mark.usefixtures("small_log")
@pytest.mark.parametrize("fault", [PowerOff, OutcomeUnknown])
def test_fault_at_each_step_of_conversion_changes_and_compaction(fault: type[Exception]) -> None:
    steps: list[str] = []

    def run_with_fault_at(fault_step: int) -> None:
        def on_step(step: str, name: str) -> None:
            steps.append(f"{step} {'head' if name == DOCUMENT else 'segment'}")
            if len(steps) == fault_step:
                raise fault("injected")

        async def scenario(world: IdentityCluster) -> None:
            await fill(world, 5)
            world.store.on_step = on_step
            stored_names = {f"user{number:06}" for number in range(5)}
            for number in range(100, 110):
                try:
                    users = range(number, number + 1)
                    await change(world.identity(), add_users, users, deadline=world.by(9))
                except fault:
                    if fault is PowerOff:
                        world.restart(world.names[0])
                if steps[-1] == "written head":  # the commit point
                    stored_names.add(f"user{number:06}")
                if len(steps) >= fault_step > 0:
                    fresh = await load_from_scratch(world)
                    assert set(fresh.user_index) == set(fresh.custom_policy_index) == stored_names
                    assert fresh == await read_directory(world, 2)
            if fault is PowerOff:
                assert_no_garbage(world, 2)

        steps.clear()
        run_scenario(scenario, nodes=3)

    run_with_fault_at(0)
    counts = Counter(steps)
    assert counts["written segment"] >= 5 and counts["deleted segment"] >= 2
    for fault_step in range(1, len(steps) + 1):
        run_with_fault_at(fault_step)


@pytest.mark.ci_cases(0, 1)
@pytest.mark.usefixtures("small_log")
@pytest.mark.parametrize("seed", range(4))
def test_replicas_equal_a_model_under_concurrent_changes_and_faults(seed: int) -> None:
    rng = random.Random(seed)

    def lose_some_requests(step: str, name: str) -> None:
        if name != DOCUMENT and rng.random() < 0.1:
            raise OutcomeUnknown("no response")

    async def scenario(world: IdentityCluster) -> None:
        await fill(world, 10)
        world.store.on_step = lose_some_requests
        world.unnotified = {world.names[3]}  # it falls behind by several segments
        await create_user(world.identity(), "first", deadline=world.by(9))
        await asyncio.sleep(61)
        model = await read_directory(world, 1)

        async def change_at(number: int, modify: Callable[[Directory], Directory]) -> None:
            nonlocal model
            await asyncio.sleep(rng.uniform(0.001, 0.005))
            with contextlib.suppress(IamError):
                made = await world.node(number).replica.update(modify, deadline=world.by(9))
                model = max(model, made, key=lambda each: each.version)

        for turn in range(150):
            modifications = [make_random_change(rng, 1000.0 + 300 * turn + n) for n in range(3)]
            await asyncio.gather(*map(change_at, (1, 2, 3), modifications, strict=False))
            if rng.random() < 0.1:
                from_scratch = list(stored.decode(stored.encode(model)).rows.scan())
                assert list((await read_directory(world, 4)).rows.scan()) == from_scratch
                assert list((await load_from_scratch(world)).rows.scan()) == from_scratch
        await read_directory(world, 1)
        assert world.node(1).replica.snapshot.head.deleted > 0
        live = sum(len(world.store.documents[name].data) for name in list_segments(world))
        assert live < 8 * model.rows.size_bytes

    run_scenario(scenario, nodes=5)


@pytest.mark.usefixtures("small_log")
@pytest.mark.parametrize("damage", ["missing", "modified", "swapped", "from another history"])
def test_a_damaged_log_fails_closed(damage: str) -> None:
    async def scenario(world: IdentityCluster) -> None:
        await fill(world, 40)
        await create_user(world.identity(), "ann", deadline=world.by(9))
        documents, histories = world.store.documents, []
        start = dict(documents)
        for history in "ab":
            documents.clear()
            documents |= start
            for name in world.names:
                world.restart(name)
            for number in range(8):
                await create_user(world.identity(), f"{history}{number}", deadline=world.by(9))
            histories.append(dict(documents))
        name, other = min(list_segments(world) - start.keys()), min(list_segments(world))
        data = {
            "modified": documents[name].data[:-1] + bytes([documents[name].data[-1] ^ 1]),
            "swapped": documents[other].data,
            "from another history": histories[0][name].data,
        }
        del documents[name]
        if damage in data:
            documents[name] = SystemDocument(data[damage], 1, 0)
        with pytest.raises(IdentityUnreadable):
            await load_from_scratch(world)
        assert world.identity(4).directory_error_message

    run_scenario(scenario)


@pytest.mark.usefixtures("small_log")
def test_a_node_that_is_catching_up_does_not_accept_a_revoked_key() -> None:
    async def scenario(world: IdentityCluster) -> None:
        await fill(world, 40)
        world.offline = {world.names[3]}  # it hears of no version, but still reads the head
        await change(world.identity(), ops.remove_access_key, "KEY000001", deadline=world.by(9))
        segment = min(list_segments(world))
        hidden = world.store.documents.pop(segment)
        with pytest.raises(Unavailable):
            await read_directory(world, 4)
        with pytest.raises(Unavailable):
            await world.identity(4).get_credential("KEY000001", deadline=world.by(9))
        world.store.documents[segment] = hidden
        with pytest.raises(AuthError):
            await world.identity(4).get_credential("KEY000001", deadline=world.by(9))

    run_scenario(scenario)


# ---- copies and secrets ----------------------------------------------------------------------------
@pytest.mark.usefixtures("small_log")
def test_start_from_the_local_copy_with_and_without_a_quorum() -> None:
    async def scenario(world: IdentityCluster) -> None:
        await fill(world, 40)
        world.identity(2).start()
        for number in range(12):
            await create_user(world.identity(), f"new{number}", deadline=world.by(9))
        await asyncio.sleep(4)
        await world.identity(2).close()
        wanted = await read_directory(world, 1)
        for is_reachable in (False, True):
            world.store.reachable, reads = is_reachable, world.store.reads
            identity = world.restart(world.names[1]).identity
            identity.start()
            await asyncio.sleep(1 if is_reachable else 3)
            assert await identity.get_directory(deadline=world.by(1)) == wanted
            await identity.close()
        assert world.store.reads - reads == 1  # only the head

    run_scenario(scenario)


@pytest.mark.usefixtures("small_log")
def test_a_new_cluster_secret_rewrites_only_the_head() -> None:
    async def scenario(world: IdentityCluster) -> None:
        await fill(world, 40)
        await create_user(world.identity(), "ann", deadline=world.by(9))
        writes, new = world.store.writes, b"n" * 32
        rotating = world.restart(world.names[1], KeyEncryptionKeys(own=(new, *KEKS.own))).identity
        rotating.start()
        await asyncio.sleep(5)
        await rotating.close()
        assert world.store.writes == writes + 1
        world.restart(world.names[2], KeyEncryptionKeys(own=(new,)))
        assert len((await read_directory(world, 3)).user_index) == 41
        await create_user(world.identity(3), "bob", deadline=world.by(9))
        with pytest.raises(IdentityUnreadable):  # the old secret no longer opens it
            await load_from_scratch(world)

    run_scenario(scenario)


# ---- limits and counted work -----------------------------------------------------------------------
@pytest.mark.usefixtures("small_log")
def test_a_full_directory_refuses_growth_but_not_revocation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: IdentityCluster) -> None:
        await fill(world, 10)
        full, identity = (await read_directory(world, 1)).rows.size_bytes, world.identity()
        monkeypatch.setattr(limits, "IDENTITY_DIRECTORY_BYTES", full)
        with pytest.raises(LimitExceeded):
            await create_user(identity, "ann", deadline=world.by(9))
        inactive = KeyStatus.INACTIVE
        await change(
            identity, ops.set_access_key_status, "KEY000001", inactive, deadline=world.by(9)
        )
        assert "KEY000001" not in (await load_from_scratch(world)).credential_index

    run_scenario(scenario)


def test_a_large_change_leaves_the_head_and_lets_the_event_loop_run() -> None:
    async def scenario(world: IdentityCluster) -> None:
        await change(world.identity(), add_users, range(500), deadline=world.by(9))
        assert len(world.store.documents[DOCUMENT].data) > 8 * limits.IDENTITY_HEAD_BYTES
        world.identity().start()
        await asyncio.sleep(4)
        await world.identity().close()
        assert len(world.store.documents[DOCUMENT].data) < 1000
        world.store.delay_s, turns = 0, 0
        loading = asyncio.ensure_future(
            world.restart(world.names[1]).identity.get_directory(deadline=world.by(9))
        )
        with count_leaf_reads() as reads:
            while not loading.done():
                before, turns = reads["leaves"], turns + 1
                await asyncio.sleep(0)
                assert reads["leaves"] - before <= 100 and turns < 10_000
        assert reads["leaves"] > 100 and len(loading.result().user_index) == 500

    run_scenario(scenario, nodes=2)


@pytest.mark.system
def test_a_change_costs_the_same_with_ten_times_the_users() -> None:
    costs = []

    def measure(users: int) -> None:
        async def scenario(world: IdentityCluster) -> None:
            await fill(world, users)
            identity, store = world.identity(), world.store
            await create_user(identity, "first", deadline=world.by(9))
            await asyncio.sleep(1)
            before = store.reads, store.writes, store.bytes_read, store.bytes_written
            with count_leaf_reads() as counts:
                for number in range(40):
                    name, key = f"new{number}", identity.directory_writer.new_access_key()
                    for operation, arguments, named in (
                        (ops.add_user, (name,), {"now_s": 2.0}),
                        (ops.add_access_key, (name, key), {}),
                        (policies.put_policy, (name, policy_text(name)), {}),
                        (policies.attach, (name,), {"user": name}),
                        (ops.remove_user, (f"user{number:06}",), {}),
                    ):
                        await change(identity, operation, *arguments, deadline=world.by(9), **named)
                    await world.identity(2).get_credential(key.id, deadline=world.by(9))
            after = store.reads, store.writes, store.bytes_read, store.bytes_written
            costs.append([counts["leaves"], *(b - a for a, b in zip(before, after, strict=True))])

        run_scenario(scenario, nodes=2)

    measure(300)
    measure(3000)
    assert all(0 < large <= 1.3 * small for small, large in zip(*costs, strict=True)), costs


@pytest.mark.usefixtures("small_log")
def test_key_usage_is_kept_across_the_conversion_and_flushed_by_shard() -> None:
    async def scenario(world: IdentityCluster) -> None:
        await fill(world, 300)
        identity, keys = world.identity(), [f"KEY{number:06}" for number in range(300)]
        for used in (keys[:100], keys[100:299], keys[299:]):
            for key in used:
                identity.key_usage.record_use(key, "s3", REGION)
            before = world.store.bytes_read + world.store.bytes_written
            await identity.flush_key_usage(deadline=world.by(10))
            transferred = world.store.bytes_read + world.store.bytes_written - before
            assert not identity.key_usage.needs_flush()
            await create_user(identity, f"after-{used[0]}", deadline=world.by(9))
        assert transferred < 200  # the last flush did not touch the uses of other keys
        found = await world.identity(2).key_usage.read_last_used(keys, deadline=world.by(9))
        assert found.keys() == set(keys)

    run_scenario(scenario)
