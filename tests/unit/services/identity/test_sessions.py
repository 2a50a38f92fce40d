"""Tests temporary credentials, which no node stores and every node accepts."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable

import pytest

from iam import directory as ops
from iam import mfa
from iam.errors import AuthError, NodesTooOld, WrongCode
from iam.model import ACCOUNT_ID, Directory, KeyStatus, MfaDevice, Role
from iam.session import Session
from iam.sigv4 import RequestParts, sign_headers
from node.base import limits
from node.base.errors import Unavailable
from node.services.identity.callers import Caller
from node.services.identity.directory_encryption import KeyEncryptionKeys
from tests.fakes.virtual_time import run_virtual
from tests.unit.services.identity.identity_cluster import (
    KEKS,
    REGION,
    ROOT_PASSWORD,
    ROOT_USER,
    IdentityCluster,
    change,
)

TRUST = json.dumps({"Statement": {"Effect": "Allow", "Principal": "*", "Action": "sts:AssumeRole"}})


def run_scenario(scenario: Callable[[IdentityCluster], Awaitable[None]]) -> None:
    async def main() -> None:
        await scenario(IdentityCluster())

    run_virtual(main())


def request(world: IdentityCluster, given: tuple[Session, str]) -> RequestParts:
    session, token = given
    headers = {"host": "127.0.0.1:9000"}
    headers |= sign_headers(
        "GET", "/bucket/key", (), headers, session.access_key_id, session.secret, REGION,
        world.clock.now(), "UNSIGNED-PAYLOAD", session_token=token,
    )  # fmt: skip
    pairs = [(name.encode(), value.encode()) for name, value in headers.items()]
    return RequestParts("GET", b"/bucket/key", b"", pairs)


async def caller_of(world: IdentityCluster, given: tuple[Session, str], number: int) -> Caller:
    found = await world.identity(number).authenticate(request(world, given), deadline=world.by(5))
    return found.caller


async def code_of(attempt: Awaitable[object]) -> str:
    with pytest.raises(AuthError) as caught:
        await attempt
    return caught.value.code


async def session_of(
    world: IdentityCluster, key: tuple[str, str], number: int = 1
) -> tuple[Session, str]:
    identity = world.identity(number)
    parts = world.request(*key)
    caller = (await identity.authenticate(parts, deadline=world.by(5))).caller
    return await identity.token_service.issue_for_caller(caller, 3600, deadline=world.by(5))


def test_a_session_works_on_every_node_after_restarts_and_without_a_quorum() -> None:
    async def scenario(world: IdentityCluster) -> None:
        given = await session_of(world, await world.new_key("ann"))
        for number in (1, 2, 3, 4):
            assert (await caller_of(world, given, number)).name == "ann"
        await asyncio.sleep(limits.IDENTITY_REFRESH_INTERVAL_S * 2)
        for name in world.names:  # power-cycle every node
            await world.nodes[name].identity.close()
            world.restart(name).identity.start()
        world.store.reachable = False
        await asyncio.sleep(limits.IDENTITY_STARTUP_QUORUM_TIMEOUT_S + 1)
        assert (await caller_of(world, given, 3)).name == "ann"

    run_scenario(scenario)


def test_session_ends_on_expiry_key_deactivation_or_root_password_change() -> None:
    async def scenario(world: IdentityCluster) -> None:
        key = await world.new_key("ann")
        given = await session_of(world, key)
        root = await session_of(world, (ROOT_USER, ROOT_PASSWORD))
        assert (await caller_of(world, root, 2)).is_root
        await change(
            world.identity(2),
            ops.set_access_key_status,
            key[0],
            KeyStatus.INACTIVE,
            deadline=world.by(5),
        )
        assert await code_of(caller_of(world, given, 1)) == "InvalidToken"
        world.restart(world.names[2])
        assert (await caller_of(world, root, 3)).is_root
        world.restart(world.names[2], password="another-password")
        assert await code_of(caller_of(world, root, 3)) == "InvalidToken"
        await asyncio.sleep(3600)
        assert await code_of(caller_of(world, root, 2)) == "ExpiredToken"

    run_scenario(scenario)


def test_session_of_a_new_role_works_on_a_lagging_node() -> None:
    async def scenario(world: IdentityCluster) -> None:
        world.unnotified = {world.names[3]}
        await world.identity(4).get_directory(deadline=world.by(5))
        role = Role(name="writer", trust=TRUST, created_s=world.clock.now())
        await world.identity(1).directory_writer.modify_account(
            ACCOUNT_ID, lambda directory: ops.add_role(directory, role), deadline=world.by(5)
        )
        given = world.identity(1).token_service.issue_for_role(ACCOUNT_ID, role, "job", 900)
        caller = await caller_of(world, given, 4)
        assert (caller.name, caller.owner, caller.owns_created_objects) == (
            "writer/job",
            "root",
            False,
        )

    run_scenario(scenario)


def test_sessions_survive_secret_rotation_while_the_previous_secret_is_set() -> None:
    async def scenario(world: IdentityCluster) -> None:
        given = await session_of(world, (ROOT_USER, ROOT_PASSWORD))
        new = b"n" * 32
        world.restart(world.names[1], KeyEncryptionKeys(own=(new, *KEKS.own)))
        assert (await caller_of(world, given, 2)).is_root
        world.restart(world.names[2], KeyEncryptionKeys(own=(new,)))
        assert await code_of(caller_of(world, given, 3)) == "InvalidToken"

    run_scenario(scenario)


def test_nothing_is_stored_that_a_node_could_not_read() -> None:
    async def scenario(world: IdentityCluster) -> None:
        world.old = [world.names[2]]
        await change(world.identity(), ops.add_group, "staff", now_s=1.0, deadline=world.by(5))
        with pytest.raises(NodesTooOld):  # in the older format, a user would own by plain name
            await world.new_key("ann")
        with pytest.raises(NodesTooOld, match="node3:9002"):
            await world.identity().directory_writer.create_account("research", deadline=world.by(5))
        world.old = []
        await world.identity().directory_writer.create_account("research", deadline=world.by(5))
        world.old = [world.names[2]]  # the newer format is already in use
        await world.identity().directory_writer.create_account("sales", deadline=world.by(5))

    run_scenario(scenario)


def test_mfa_code_is_accepted_once_per_cluster() -> None:
    """Only one of several concurrent attempts succeeds. Failed attempts are limited, and outages do not count."""

    async def scenario(world: IdentityCluster) -> None:
        await world.new_key("ann")
        secret, at_s = b"s" * mfa.SECRET_BYTES, world.clock.now()

        def code(steps: int) -> str:
            return mfa.compute_code(secret, int(at_s // mfa.STEP_S) + steps)

        def give(directory: Directory) -> Directory:
            device = MfaDevice(name="phone", secret=secret, created_s=at_s)
            directory = mfa.add_device(directory, device)
            return mfa.enable(directory, "phone", "ann", (code(-1), code(0)), now_s=at_s)

        await world.identity().directory_writer.modify_account(
            ACCOUNT_ID, give, deadline=world.by(5)
        )

        async def prove(number: int, given: str) -> object:
            factors = world.identity(number).mfa_verifier
            try:
                return await factors.verify(ACCOUNT_ID, "ann", "phone", given, deadline=world.by(5))
            except (WrongCode, Unavailable) as error:
                return type(error)

        found = await asyncio.gather(*(prove(number, code(1)) for number in (1, 2, 3, 4)))
        assert sorted(map(str, found))[1:] == [str(WrongCode)] * 3, found
        await world.clock.sleep(mfa.STEP_S)
        world.store.reachable = False
        for _ in range(limits.MAX_MFA_FAILURES + 1):
            assert issubclass(await prove(1, code(2)), Unavailable)  # type: ignore[arg-type]
        world.store.reachable = True
        assert isinstance(await prove(1, code(2)), float)
        for _ in range(limits.MAX_MFA_FAILURES):
            assert await prove(1, "x") is WrongCode
        await world.clock.sleep(mfa.STEP_S)
        assert await prove(1, code(3)) is WrongCode, "though it is the right one"
        assert isinstance(await prove(2, code(3)), float)

    run_scenario(scenario)
