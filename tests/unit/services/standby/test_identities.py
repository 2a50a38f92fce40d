"""Tests the link in the IAM directory, and the copy of a primary's identities to its standby."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from functools import partial

import msgspec
import pytest
from msgspec.structs import replace

from iam import decide, master_keys, mfa, stored
from iam import directory as ops
from iam.errors import AuthError, IamError, NodesTooOld, WrongCode
from iam.evaluate import Request
from iam.model import ACCOUNT_ID, AccessKey, Directory, MfaDevice
from node.base import limits
from node.base.errors import CodedError, QuorumLost, Unavailable
from node.base.model.standby import Role, StandbyLink
from node.services.documents.store import SystemDocument
from node.services.identity import directory_log
from node.services.identity.directory_encryption import DOCUMENT, KeyEncryptionKeys
from node.services.identity.directory_store import SEGMENT_PREFIX
from node.services.identity.master_keys import MasterKeyRing
from node.services.standby import identities
from node.services.standby.identities import IdentityCopier, IdentitySource
from tests.fakes.virtual_time import SeededRng, run_virtual
from tests.unit.iam.directory_changes import KEYS, make_random_change
from tests.unit.services.identity.identity_cluster import (
    CORRUPT,
    KEKS,
    ROOT_USER,
    IdentityCluster,
    change,
    create_user,
)
from tests.unit.services.identity.scenarios import add_users, count_leaf_reads, run_scenario

LINK = StandbyLink(secret=b"the-secret-of-the-link", role=Role.PRIMARY, peer_urls=("http://a:9",))
OTHER_KEKS = KeyEncryptionKeys(own=(b"o" * 32,))


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a few users need a log and several ranges and pages, and a few more a new log."""
    monkeypatch.setattr(limits, "IDENTITY_HEAD_BYTES", 1500)
    monkeypatch.setattr(limits, "IDENTITY_DOCUMENT_BYTES", 16_000)
    monkeypatch.setattr(directory_log, "MAX_COPY_BYTES", 4000)
    monkeypatch.setattr(identities, "PAGE_BYTES", 900)
    monkeypatch.setattr(identities, "RANGE_BYTES", 500)


async def set_link(world: IdentityCluster, **fields) -> None:
    await world.identity().standby_link.update(
        lambda _: replace(LINK, **fields), deadline=world.by(9)
    )


async def read(world: IdentityCluster, number: int = 1) -> Directory:
    await asyncio.sleep(0.001)
    return (await world.node(number).replica.read_fresh_snapshot(deadline=world.by(9))).directory


async def fill(world: IdentityCluster, numbers: range) -> None:
    for at in range(0, len(numbers), 5):
        await change(world.identity(), add_users, numbers[at : at + 5], deadline=world.by(9))


class Pair:
    """Two stores of two nodes each, with different cluster secrets."""

    def __init__(self) -> None:
        self.primary, self.standby = IdentityCluster(2), IdentityCluster(2, OTHER_KEKS)
        self.term = self.received_bytes = 0
        self.replaced: list[str] = []

    async def assign_roles(self, *, swap: bool = False) -> Pair:
        if swap:
            self.primary, self.standby = self.standby, self.primary
        self.term += 1
        await set_link(self.primary, term=self.term)
        await set_link(self.standby, term=self.term, role=Role.STANDBY)
        self.restart_source()
        self.copier = self.new_copier()
        return self

    def restart_source(self, number: int = 1) -> None:
        self.source = IdentitySource(self.primary.identity(number))

    def new_copier(self, number: int = 1) -> IdentityCopier:
        return IdentityCopier(self.standby.identity(number), self.standby.clock)

    async def call(self, request: bytes) -> bytes:
        await asyncio.sleep(0.001)
        response = await self.source.handle(request, deadline=self.primary.by(9))
        self.received_bytes += len(response)
        return response

    async def sync(self) -> None:
        async def record(names: list[str]) -> None:
            self.replaced = names

        await asyncio.sleep(0.001)
        await self.copier.sync(self.call, self.term, before_replacing=record)


def run_pair(scenario) -> None:
    async def main() -> None:
        await scenario(await Pair().assign_roles())

    run_virtual(main())


def list_decisions(directory: Directory) -> list[object]:
    """Returns who each key is, and what it may do to every resource that a policy names."""
    text = stored.encode(directory).decode("latin-1")
    buckets = sorted({part.partition("/")[0] for part in text.split("arn:aws:s3:::")[1:]})
    found: list[object] = []
    for key in KEYS:
        if credential := decide.find_credential(directory, key):
            asked = itertools.product(("s3:GetObject", "s3:PutObject"), [*buckets, "other"])
            requests = (Request(action, f"arn:aws:s3:::{bucket}/k", {}) for action, bucket in asked)
            found += [
                credential,
                *(decide.authorize(directory, credential.principal, r) for r in requests),
            ]
    return found


def without_versions(directory: Directory) -> object:
    """Drops what each store may have of its own."""

    def strip(value):
        if isinstance(value, dict):
            return {k: strip(v) for k, v in value.items() if k not in ("version", "used_step")}
        return [strip(each) for each in value] if isinstance(value, list | tuple) else value

    return strip(msgspec.to_builtins(directory.to_document()))


# ---- the stored link -------------------------------------------------------------------------------
@pytest.mark.usefixtures("small")
@pytest.mark.parametrize(("users", "formats"), [(1, (1, 3)), (20, (2, 4))])
def test_the_link_survives_changes_rotation_repair_and_a_lost_quorum(users, formats) -> None:
    async def scenario(world: IdentityCluster) -> None:
        def stored_format() -> int:
            return msgspec.msgpack.decode(world.store.documents[DOCUMENT].data)["format"]

        await fill(world, range(users))
        assert stored_format() == formats[0]
        await set_link(world)
        await create_user(world.identity(2), "later", deadline=world.by(9))
        assert stored_format() == formats[1]  # which 0.3.0 refuses

        await set_link(world, role=Role.STANDBY)
        link, name = replace(LINK, role=Role.STANDBY), world.names[0]
        for keks in ((*OTHER_KEKS.own, *KEKS.own), OTHER_KEKS.own):
            node = world.restart(name, KeyEncryptionKeys(own=keks))
            node.identity.start()
            await asyncio.sleep(5)
            found = world.store.documents[DOCUMENT]
            world.store.documents[DOCUMENT] = SystemDocument(CORRUPT, found.version, 0)
            assert await node.identity.standby_link.read(deadline=world.by(9)) == link
            await node.identity.close()

        world.store.reachable = False
        links = world.restart(name, OTHER_KEKS).identity.standby_link
        assert not links.is_known
        world.identity().start()
        await asyncio.sleep(20)
        assert links.get_cached() == link
        world.store.reachable = True

        records, _ = await world.identity().backup.export_page("", deadline=world.by(9))
        export = await world.identity().directory_writer.export_identities(deadline=world.by(9))
        documents = (each.data for each in world.store.documents.values())
        for data in (msgspec.msgpack.encode(records), export, world.drives[name].data, *documents):
            assert LINK.secret not in data

        await world.identity().close()
        reads = world.store.reads
        await links.read(deadline=world.by(9))
        assert world.store.reads == reads + 1
        assert await links.update(lambda _: None, deadline=world.by(9)) is None
        assert stored_format() == formats[0]

    run_scenario(scenario, nodes=2)


def test_no_link_is_stored_beside_an_older_node() -> None:
    async def scenario(world: IdentityCluster) -> None:
        world.old = ["node4"]
        with pytest.raises(NodesTooOld):
            await set_link(world)
        assert not world.store.documents

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("role", "error", "text"),
    [(Role.STANDBY, CodedError, "primary at http://a:9"), (Role.PAUSED, Unavailable, "promoted")],
)
def test_a_change_that_loses_the_race_with_a_new_role_is_refused(role, error, text) -> None:
    async def scenario(world: IdentityCluster) -> None:
        await set_link(world, role=role)
        switched = world.store.documents[DOCUMENT]
        await set_link(world)

        def switch() -> None:
            version = world.store.documents[DOCUMENT].version + 1
            world.store.documents[DOCUMENT] = SystemDocument(switched.data, version, 0)

        world.store.before_write = switch
        with pytest.raises(error, match=text):
            await create_user(world.identity(2), "late", deadline=world.by(9))
        with pytest.raises(error, match=text):
            await world.identity().directory_writer.create_master_key("k", deadline=world.by(9))
        assert not (await read(world)).users

    run_scenario(scenario)


# ---- the copy --------------------------------------------------------------------------------------
@pytest.mark.usefixtures("small")
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.full) for n in range(2, 30))]
)
def test_both_stores_decide_alike_after_any_history(seed: int) -> None:
    async def scenario(pair: Pair) -> None:
        rng, now_s, decisions = random.Random(seed), 1000.0, 0
        for _ in range(25):
            for _ in range(rng.choice((1, 3, 60))):
                now_s += 100
                with contextlib.suppress(IamError):
                    modify = make_random_change(rng, now_s)
                    await pair.primary.node(1).replica.update(modify, deadline=pair.primary.by(9))
            event = rng.random()
            if event < 0.15:  # a failover, which loses the latest changes
                await pair.assign_roles(swap=True)
            elif event < 0.3:
                pair.restart_source(rng.choice((1, 2)))
            elif event < 0.45:
                pair.copier = pair.new_copier(rng.choice((1, 2)))
            await pair.sync()
            writes = pair.standby.store.writes
            await pair.sync()
            assert pair.standby.store.writes == writes
            expected, copy = await read(pair.primary), await read(pair.standby, 2)
            assert without_versions(copy) == without_versions(expected)
            assert list_decisions(copy) == list_decisions(expected)
            decisions += len(list_decisions(expected))
        assert decisions

    run_pair(scenario)


@pytest.mark.usefixtures("small")
def test_a_large_copy_is_all_or_nothing_wherever_a_write_fails() -> None:
    async def scenario(pair: Pair) -> None:
        standby = pair.standby
        await fill(pair.primary, range(10))
        await pair.sync()
        await fill(pair.primary, range(10, 40))
        await change(
            pair.primary.identity(), ops.remove_access_key, "KEY000001", deadline=standby.by(9)
        )
        old, new = without_versions(await read(standby)), without_versions(await read(pair.primary))

        def fail(steps, at: int, step: str, name: str) -> None:
            if step.startswith("writ") and next(steps) == at:
                raise QuorumLost("the drives are gone")

        for at in itertools.count():
            standby.store.on_step = partial(fail, itertools.count(), at)
            with pytest.raises(Unavailable):
                await pair.sync()
            standby.restart(standby.names[1], OTHER_KEKS)
            if (found := without_versions(await read(standby, 2))) != old:
                break
        assert found == new and at > 10

        standby.store.on_step = lambda step, name: None
        standby.identity().start()
        await asyncio.sleep(10)
        head = standby.node(1).replica.snapshot.head
        kept = {name for name in standby.store.documents if name.startswith(SEGMENT_PREFIX)}
        assert kept == {f"{SEGMENT_PREFIX}{head.origin}-{n}" for n in range(head.end)}
        await standby.identity().close()

    run_pair(scenario)


def test_a_revocation_costs_the_same_at_any_size() -> None:
    async def scenario(pair: Pair) -> None:
        primary, costs = pair.primary, []
        for users in (range(200), range(200, 2000)):
            await change(primary.identity(), add_users, users, deadline=primary.by(9))
            await pair.sync()
            for number, is_restarted in ((0, False), (1, False), (2, False), (3, True)):
                key = f"KEY{users[number]:06}"
                await change(primary.identity(), ops.remove_access_key, key, deadline=primary.by(9))
                if is_restarted:
                    pair.restart_source()
                pair.received_bytes = 0
                with count_leaf_reads() as counts:
                    await pair.sync()
                assert pair.received_bytes < (5 * identities.RANGE_BYTES if is_restarted else 1000)
                if number == 2:  # the earlier ones also move the import to a segment
                    costs.append(counts["leaves"])
                with pytest.raises(AuthError):
                    await pair.standby.identity(2).get_credential(key, deadline=primary.by(9))
        assert costs[1] <= 2 * costs[0]

    run_pair(scenario)


@pytest.mark.parametrize("meanwhile", ["newer copy", "promotion"])
def test_a_frozen_node_cannot_bring_back_a_deleted_user(meanwhile: str) -> None:
    async def scenario(pair: Pair) -> None:
        await pair.sync()

        async def use_two_codes(base):  # the primary's next two changes then lead to the same rows
            return base.directory.with_changes().with_changes(), base.stored_link

        await pair.standby.node(1).replica.revise(use_two_codes, deadline=pair.standby.by(9))
        await create_user(pair.primary.identity(), "gone", deadline=pair.primary.by(9))

        async def freeze(request: bytes) -> bytes:
            response = await pair.call(request)
            if b"gone" in response:
                await change(
                    pair.primary.identity(), ops.remove_user, "gone", deadline=pair.primary.by(9)
                )
                await (pair.sync() if meanwhile == "newer copy" else set_link(pair.standby, term=2))
            return response

        with pytest.raises(Unavailable):
            await pair.new_copier(2).sync(freeze, pair.term)
        assert not (await read(pair.standby)).users

    run_pair(scenario)


@pytest.mark.parametrize("seed", range(4))
def test_whatever_either_store_wrapped_opens_after_the_keys_diverged(seed: int) -> None:
    async def scenario(pair: Pair) -> None:
        rng, wrapped = random.Random(seed), {pair.primary: [], pair.standby: []}

        def open_ring(world: IdentityCluster) -> MasterKeyRing:
            return MasterKeyRing(world.identity, world.clock, SeededRng(seed))

        for _ in range(20):
            primary = pair.primary
            for name in rng.choices("ab", k=rng.randrange(3)):
                exists = name in (await read(primary)).master_key_index
                operation = master_keys.rotate if exists else master_keys.create
                await change(
                    primary.identity(), operation, name, rng.randbytes(32), deadline=primary.by(9)
                )
                key = rng.randbytes(32)
                wrapped[primary].append((*await open_ring(primary).wrap(name, key, "c"), key))
            if rng.random() < 0.5:
                await pair.assign_roles(swap=True)
                continue
            await pair.sync()
            wrapped[pair.standby] += wrapped[primary][:]
            wrapped[pair.standby] = list(dict.fromkeys(wrapped[pair.standby]))
            for name, data, key in wrapped[pair.standby]:
                assert await open_ring(pair.standby).unwrap(name, data, "c") == key
            copies = (await read(pair.standby)).master_key_index
            for master in (await read(primary)).master_keys:
                assert copies[master.name].versions[-1] == master.versions[-1]
            assert not pair.replaced

    run_pair(scenario)


def test_a_code_that_the_standby_accepted_stays_used() -> None:
    async def scenario(pair: Pair) -> None:
        primary, standby = pair.primary, pair.standby
        await create_user(primary.identity(), "ann", deadline=primary.by(9))
        device = MfaDevice(name="phone", secret=b"s" * 20, created_s=1.0, user="ann")
        await change(primary.identity(), Directory.with_changes, device, deadline=primary.by(9))
        await pair.sync()
        code = mfa.compute_code(device.secret, int(standby.clock.now() // mfa.STEP_S))
        verify = partial(standby.identity().mfa_verifier.verify, ACCOUNT_ID, "ann", "phone", code)
        await verify(deadline=standby.by(9))
        await create_user(primary.identity(), "bob", deadline=primary.by(9))
        await pair.sync()
        assert "bob" in (await read(standby)).user_index
        assert pair.replaced == ["user bob (only at the new primary)"]
        with pytest.raises(WrongCode):
            await verify(deadline=standby.by(9))

    run_pair(scenario)


def test_a_former_primary_names_what_it_loses() -> None:
    async def scenario(pair: Pair) -> None:
        old, by = pair.primary.identity(), pair.primary.by
        await old.directory_writer.create_master_key("k", deadline=by(9))
        await pair.sync()
        assert await pair.copier.is_empty(deadline=by(9))
        await fill(pair.primary, range(2))
        await change(old, ops.add_group, "dev", now_s=1.0, deadline=by(9))
        await pair.sync()
        assert not await pair.copier.is_empty(deadline=by(9))
        await change(old, ops.remove_access_key, "KEY000001", deadline=by(9))
        await change(old, ops.add_member, "dev", "user000000", deadline=by(9))
        await old.directory_writer.create_account("red", deadline=by(9))
        await pair.assign_roles(swap=True)
        await pair.sync()
        assert pair.replaced == ["account red", "user user000000 in group dev", "user user000001"]

    run_pair(scenario)


def test_a_key_that_is_the_standbys_root_user_is_named_and_gains_nothing() -> None:
    async def scenario(pair: Pair) -> None:
        primary, key = pair.primary, AccessKey(id=ROOT_USER, secret="not-the-root", created_s=1.0)
        await create_user(primary.identity(), "ann", deadline=primary.by(9))
        await pair.sync()
        assert not pair.copier.list_uncovered()
        await change(primary.identity(), ops.add_access_key, "ann", key, deadline=primary.by(9))
        await pair.sync()
        assert "HOLDFAST_ROOT_USER" in pair.copier.list_uncovered()[0]
        with pytest.raises(AuthError):
            await pair.standby.identity().log_in(key.id, key.secret, deadline=primary.by(9))

    run_pair(scenario)
