"""Tests the identity service on several nodes: authentication, changes and behaviour under faults."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable

import pytest

from iam import directory as ops
from iam import policies
from iam.errors import AccessKeyExists, AuthError, LimitExceeded, NoSuchAccessKey, UserExists
from iam.model import KeyStatus
from iam.sigv4 import RequestParts
from node.base import limits
from node.base.errors import DeadlineExceeded, OutcomeUnknown, QuorumLost, Unavailable
from node.services.identity.directory_encryption import DOCUMENT, KeyEncryptionKeys
from node.services.identity.replica import IdentityUnreadable
from node.services.identity.service import Caller
from tests.unit.services.identity.identity_cluster import (
    KEKS,
    ROOT_PASSWORD,
    ROOT_USER,
    IdentityCluster,
    change,
    create_user,
)
from tests.unit.services.identity.scenarios import run_scenario

ARN = "arn:aws:s3:::bucket/key"
READ_ONLY = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": ARN}],
    }
)


async def _caller(world: IdentityCluster, key: tuple[str, str], number: int = 1) -> Caller:
    parts = world.request(*key)
    found = await world.identity(number).authenticate(parts, deadline=world.by(5))
    return found.caller


async def _code(attempt: Awaitable[object]) -> str:
    with pytest.raises(AuthError) as caught:
        await attempt
    return caught.value.code


# ---- the root -------------------------------------------------------------------------------------
def test_root_authenticates_without_the_store() -> None:
    async def scenario(world: IdentityCluster) -> None:
        world.store.reachable = False
        caller = await _caller(world, (ROOT_USER, ROOT_PASSWORD))
        assert caller.is_root and caller.name == ROOT_USER and not caller.anonymous
        assert world.identity().is_allowed(caller, "admin:Anything", "*", {})
        wrong = world.request(ROOT_USER, "another-password")
        attempt = world.identity().authenticate(wrong, deadline=world.by(5))
        assert await _code(attempt) == "SignatureDoesNotMatch"
        assert world.store.reads == 0

    run_scenario(scenario)


def test_log_in_by_secret() -> None:
    async def scenario(world: IdentityCluster) -> None:
        identity = world.identity()
        caller = await identity.log_in(ROOT_USER, ROOT_PASSWORD, deadline=world.by(1))
        assert caller.is_root
        wrong = identity.log_in(ROOT_USER, "röot", deadline=world.by(1))
        assert await _code(wrong) == "SignatureDoesNotMatch"
        unknown = identity.log_in("unknown", ROOT_PASSWORD, deadline=world.by(1))
        assert await _code(unknown) == "InvalidAccessKeyId"

    run_scenario(scenario)


# ---- users ------------------------------------------------------------------------------------------
def test_a_user_made_on_one_node_works_on_all() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        for number in (1, 2, 3, 4):
            caller = await _caller(world, key, number)
            assert (caller.name, caller.is_root) == ("ann", False)

    run_scenario(scenario)


def test_the_stored_directory_holds_no_secret_in_the_clear() -> None:
    async def scenario(world: IdentityCluster) -> None:
        access_key, secret = await world.new_key("ann")
        stored = world.store.documents[DOCUMENT].data
        for text in (access_key, secret, "ann", ROOT_PASSWORD):
            assert text.encode() not in stored
        assert secret not in repr(world.node(1).replica.snapshot)

    run_scenario(scenario)


def test_unknown_key_wrong_secret_and_denial_have_distinct_codes() -> None:
    async def scenario(world: IdentityCluster) -> None:
        access_key, secret = await world.new_key("ann")
        identity = world.identity(2)

        def ask(parts: RequestParts) -> Awaitable[object]:
            return identity.authenticate(parts, deadline=world.by(5))

        assert await _code(ask(world.request("HFUNKNOWN", secret))) == "InvalidAccessKeyId"
        assert await _code(ask(world.request(access_key, secret[::-1]))) == "SignatureDoesNotMatch"
        caller = await _caller(world, (access_key, secret), 2)
        assert not identity.is_allowed(caller, "s3:GetObject", ARN, {})
        unsigned = await identity.authenticate(
            RequestParts("GET", b"/bucket/key", b"", [(b"host", b"h")]), deadline=world.by(1)
        )
        assert unsigned.caller.anonymous and unsigned.verification is None
        assert not identity.is_allowed(unsigned.caller, "s3:GetObject", ARN, {})

    run_scenario(scenario)


def test_a_session_token_is_refused_rather_than_ignored() -> None:
    async def scenario(world: IdentityCluster) -> None:
        parts = world.request(ROOT_USER, ROOT_PASSWORD)
        headers = [*parts.headers, (b"x-amz-security-token", b"t")]
        attempt = world.identity().authenticate(
            RequestParts(parts.method, parts.raw_path, parts.raw_query, headers),
            deadline=world.by(1),
        )
        assert await _code(attempt) == "InvalidToken"

    run_scenario(scenario)


def test_attach_and_detach_take_effect_on_every_node() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        await change(
            world.identity(1), policies.put_policy, "reads", READ_ONLY, deadline=world.by(5)
        )
        await change(world.identity(3), policies.attach, "reads", user="ann", deadline=world.by(5))
        caller = await _caller(world, key, 2)
        assert world.identity(2).is_allowed(caller, "s3:GetObject", ARN, {})
        assert not world.identity(2).is_allowed(caller, "s3:PutObject", ARN, {})
        await change(world.identity(4), policies.detach, "reads", user="ann", deadline=world.by(5))
        await _caller(world, key, 2)
        assert not world.identity(2).is_allowed(caller, "s3:GetObject", ARN, {})

    run_scenario(scenario)


def test_inactive_or_deleted_key_is_rejected_on_every_node() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        other = world.identity(1).directory_writer.new_access_key()
        await change(world.identity(1), ops.add_access_key, "ann", other, deadline=world.by(5))
        await change(
            world.identity(1),
            ops.set_access_key_status,
            key[0],
            KeyStatus.INACTIVE,
            deadline=world.by(5),
        )
        await change(world.identity(1), ops.remove_access_key, other.id, deadline=world.by(5))
        for each in (key, (other.id, other.secret)):
            assert await _code(_caller(world, each, 3)) == "InvalidAccessKeyId"
        await change(
            world.identity(1),
            ops.set_access_key_status,
            key[0],
            KeyStatus.ACTIVE,
            deadline=world.by(5),
        )
        assert (await _caller(world, key, 3)).name == "ann"
        await change(world.identity(1), ops.set_user_enabled, "ann", False, deadline=world.by(5))
        assert await _code(_caller(world, key, 3)) == "InvalidAccessKeyId"

    run_scenario(scenario)


def test_directory_errors_are_propagated() -> None:
    async def scenario(world: IdentityCluster) -> None:
        identity = world.identity()
        await create_user(identity, "ann", deadline=world.by(5))
        with pytest.raises(UserExists):
            await create_user(identity, "ann", deadline=world.by(5))
        with pytest.raises(AccessKeyExists):
            identity.directory_writer.new_access_key(ROOT_USER, "12345678")
        with pytest.raises(NoSuchAccessKey):
            await change(identity, ops.remove_access_key, "HFUNKNOWN", deadline=world.by(5))

    run_scenario(scenario)


def test_document_size_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "IDENTITY_DOCUMENT_BYTES", 300)

    async def scenario(world: IdentityCluster) -> None:
        with pytest.raises(LimitExceeded):
            for number in range(20):
                await create_user(world.identity(), f"user{number}", deadline=world.by(5))

    run_scenario(scenario)


# ---- concurrent changes --------------------------------------------------------------------------
def test_concurrent_changes_are_all_kept() -> None:
    async def scenario(world: IdentityCluster) -> None:
        async def add(number: int, name: str) -> None:
            await create_user(world.identity(number), name, deadline=world.by(9))

        names = [f"user{number}" for number in range(8)]
        await asyncio.gather(*(add(1 + i % 2, name) for i, name in enumerate(names)))
        directory = await world.identity(3).get_directory(deadline=world.by(5))
        assert sorted(user.name for user in directory.users) == names

    run_scenario(scenario)


def test_many_concurrent_changes_on_all_nodes_succeed() -> None:
    async def scenario(world: IdentityCluster) -> None:
        names = [f"user{number}" for number in range(40)]
        nodes = [world.identity(1 + i % 4) for i in range(len(names))]
        until = world.by(10)
        await asyncio.gather(
            *(create_user(n, name, deadline=until) for n, name in zip(nodes, names, strict=True))
        )
        directory = await world.identity(3).get_directory(deadline=world.by(5))
        assert {user.name for user in directory.users} == set(names)

    run_scenario(scenario)


def test_endless_write_conflicts_end_as_unavailable() -> None:
    async def scenario(world: IdentityCluster) -> None:
        await create_user(world.identity(1), "ann", deadline=world.by(5))
        store = world.store
        found = store.documents[DOCUMENT]

        def overtake() -> None:
            version = store.documents[DOCUMENT].version
            store.documents[DOCUMENT] = type(found)(found.data, version + 1, 0)

        store.before_write = overtake
        with pytest.raises(Unavailable):
            await create_user(world.identity(1), "bob", deadline=world.by(9))

    run_scenario(scenario)


def test_a_change_is_acknowledged_by_a_majority_of_nodes() -> None:
    async def scenario(world: IdentityCluster) -> None:
        world.unnotified = {world.names[3]}
        await create_user(world.identity(1), "ann", deadline=world.by(5))
        assert world.node(3).replica.snapshot is not None and world.node(4).replica.snapshot is None
        world.unnotified = set(world.names[2:])
        with pytest.raises(OutcomeUnknown, match="2 nodes"):
            await create_user(world.identity(1), "bob", deadline=world.by(5))

    run_scenario(scenario)


def test_a_single_node_needs_no_others() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        assert (await _caller(world, key)).name == "ann"

    run_scenario(scenario, nodes=1)


# ---- nodes that lag --------------------------------------------------------------------------------
def test_a_node_that_missed_a_change_reads_before_it_authorises() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        await _caller(world, key, 4)
        world.unnotified = {world.names[3]}
        await change(world.identity(1), ops.set_user_enabled, "ann", False, deadline=world.by(5))
        assert await _code(_caller(world, key, 4)) == "InvalidAccessKeyId"

    run_scenario(scenario)


def test_a_lagging_node_that_cannot_read_is_unavailable_and_never_denies() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        await _caller(world, key, 4)
        world.unnotified = {world.names[3]}
        await create_user(world.identity(1), "bob", deadline=world.by(5))
        world.store.reachable = False
        with pytest.raises(QuorumLost):
            await _caller(world, key, 4)
        assert world.identity(4).directory_lag_s >= 0
        await asyncio.sleep(2)
        assert world.identity(4).directory_lag_s >= 2
        assert (await _caller(world, (ROOT_USER, ROOT_PASSWORD), 4)).is_root
        world.store.reachable = True
        assert (await _caller(world, key, 4)).name == "ann"
        assert world.identity(4).directory_lag_s == 0

    run_scenario(scenario)


def test_without_quorum_known_keys_work_and_unknown_ones_get_503() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        await _caller(world, key, 2)
        world.store.reachable = False
        assert (await _caller(world, key, 2)).name == "ann"
        with pytest.raises(QuorumLost):
            await _caller(world, ("HFOTHER", "secret-of-other"), 2)
        restarted = world.restart(world.names[3])
        with pytest.raises(QuorumLost):
            await restarted.identity.authenticate(world.request(*key), deadline=world.by(5))

    run_scenario(scenario)


def test_no_wait_is_longer_than_the_callers_deadline() -> None:
    async def scenario(world: IdentityCluster) -> None:
        world.store.hanging = True
        begun = world.clock.monotonic()
        with pytest.raises(DeadlineExceeded):
            await world.identity().get_credential("HFUNKNOWN", deadline=world.by(0.8))
        assert world.clock.monotonic() - begun == pytest.approx(0.8, abs=0.01)
        with pytest.raises(Unavailable):
            await create_user(world.identity(), "ann", deadline=world.by(60))
        assert world.clock.monotonic() - begun <= 12  # ten seconds in total, whatever the deadline

    run_scenario(scenario)


def test_unknown_keys_cause_no_storm_of_reads() -> None:
    async def scenario(world: IdentityCluster) -> None:
        await world.new_key("ann")
        before, begun = world.store.reads, world.clock.monotonic()

        async def guess(number: int) -> None:
            await asyncio.sleep(number * 0.001)
            parts = world.request(f"HFGUESS{number}", "secret-of-other")
            attempt = world.identity(2).authenticate(parts, deadline=world.by(5))
            assert await _code(attempt) == "InvalidAccessKeyId"

        await asyncio.gather(*(guess(number) for number in range(1000)))
        took_s = world.clock.monotonic() - begun
        assert world.store.reads - before <= took_s / limits.IDENTITY_READ_MIN_INTERVAL_S + 2

    run_scenario(scenario)


def test_key_just_created_on_another_node_works_immediately() -> None:
    async def scenario(world: IdentityCluster) -> None:
        await world.identity(2).get_directory(deadline=world.by(5))
        world.unnotified = {world.names[1]}
        key = await world.new_key("ann")
        world.node(1).published = world.node(3).published = world.node(4).published = 0
        assert (await _caller(world, key, 2)).name == "ann"

    run_scenario(scenario)


# ---- the refresh -----------------------------------------------------------------------------------
def test_refresh_picks_up_unannounced_changes() -> None:
    async def scenario(world: IdentityCluster) -> None:
        node = world.node(4)
        node.identity.start()
        await asyncio.sleep(1)
        world.offline = {world.names[3]}
        await create_user(world.identity(1), "ann", deadline=world.by(5))
        await asyncio.sleep(2 * limits.IDENTITY_REFRESH_INTERVAL_S)
        known = node.replica.snapshot
        assert known is not None and "ann" in known.directory.user_index
        assert node.seen.version == known.version and node.seen.lag_s == 0
        assert node.seen.timeouts == 0 and len(node.seen.reads_s) >= 2
        await node.identity.close()

    run_scenario(scenario)


@pytest.mark.parametrize("fault", ["hanging", "unreachable"])
def test_each_failed_refresh_counts_as_a_timeout(fault: str) -> None:
    async def scenario(world: IdentityCluster) -> None:
        node = world.node(1)
        node.identity.start()
        await asyncio.sleep(3)
        world.store.hanging = fault == "hanging"
        world.store.reachable = fault != "unreachable"
        await asyncio.sleep(300)
        assert node.seen.timeouts / 300 > 0.5  # the alert's threshold
        assert max(node.seen.reads_s) <= 10.01
        world.store.hanging, world.store.reachable = False, True
        await asyncio.sleep(15)
        before = node.seen.timeouts
        await asyncio.sleep(15)
        assert node.seen.timeouts == before
        await node.identity.close()

    run_scenario(scenario)


# ---- secret rotation -----------------------------------------------------------------------------
NEW = b"n" * 32


def test_cluster_secret_rotation_keeps_all_users() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        old_node = world.node(1)
        await _caller(world, key, 1)
        rotating = world.restart(world.names[1], KeyEncryptionKeys(own=(NEW, *KEKS.own)))
        rotating.identity.start()
        await asyncio.sleep(4)
        await rotating.identity.close()
        only_new = world.restart(world.names[2], KeyEncryptionKeys(own=(NEW,)))
        only_old = world.restart(world.names[3])
        for node in (old_node, rotating, only_new, only_old):
            parts = world.request(*key)
            found = await node.identity.authenticate(parts, deadline=world.by(5))
            assert found.caller.name == "ann"

    run_scenario(scenario)


def test_refresh_continues_if_rewrapping_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: IdentityCluster) -> None:
        await create_user(world.identity(2), "ann", deadline=world.by(5))
        bound = limits.IDENTITY_DOCUMENT_BYTES
        full = len(world.store.documents[DOCUMENT].data)
        monkeypatch.setattr(limits, "IDENTITY_DOCUMENT_BYTES", full)
        node = world.restart(world.names[0], KeyEncryptionKeys(own=(NEW, *KEKS.own)))
        node.identity.start()
        await asyncio.sleep(5.0)
        monkeypatch.setattr(limits, "IDENTITY_DOCUMENT_BYTES", bound)
        world.unnotified = {node.name}
        await create_user(world.identity(2), "bob", deadline=world.by(5))
        await asyncio.sleep(5.0)
        assert node.replica.snapshot is not None
        assert "bob" in node.replica.snapshot.directory.user_index
        await node.identity.close()

    run_scenario(scenario)


def test_the_root_password_opens_what_was_written_before_there_was_a_secret() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")

        async def first() -> bytes:
            return KEKS.own[0]

        given = world.restart(world.names[1], KeyEncryptionKeys(own=(NEW,), first=first))
        given.identity.start()
        await asyncio.sleep(4)
        await given.identity.close()
        later = world.restart(world.names[2], KeyEncryptionKeys(own=(NEW,)))
        found = await later.identity.authenticate(world.request(*key), deadline=world.by(5))
        assert found.caller.name == "ann"
        # A node that still has the previous secret, and the data key in memory, must not undo the rewrapping.
        world.node(1).identity.start()
        written = world.store.documents[DOCUMENT].version
        await asyncio.sleep(10)
        await world.node(1).identity.close()
        assert world.store.documents[DOCUMENT].version == written

    run_scenario(scenario)


def test_wrong_cluster_secret_is_503_with_a_remedy() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        wrong = world.restart(world.names[1], KeyEncryptionKeys(own=(b"w" * 32,)))
        with pytest.raises(IdentityUnreadable, match="HOLDFAST_CLUSTER_SECRET"):
            await wrong.identity.authenticate(world.request(*key), deadline=world.by(5))
        with pytest.raises(IdentityUnreadable):
            await create_user(wrong.identity, "bob", deadline=world.by(5))
        assert "HOLDFAST_CLUSTER_SECRET" in wrong.identity.directory_error_message
        parts = world.request(ROOT_USER, ROOT_PASSWORD)
        assert (await wrong.identity.authenticate(parts, deadline=world.by(5))).caller.is_root

    run_scenario(scenario)


def test_session_keys_are_the_same_on_every_node_and_differ_by_purpose() -> None:
    async def scenario(world: IdentityCluster) -> None:
        first, other = world.identity(1), world.identity(2)
        assert first.derive_session_keys("console") == other.derive_session_keys("console")
        assert first.derive_session_keys("console") != first.derive_session_keys("other")
        rotating = world.restart(world.names[2], KeyEncryptionKeys(own=(NEW, *KEKS.own))).identity
        assert first.derive_session_keys("console")[0] in rotating.derive_session_keys("console")

    run_scenario(scenario)
