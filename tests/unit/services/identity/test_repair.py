"""The stored identities and the real files of their copies repair each other, and never go back silently."""

from __future__ import annotations

import asyncio
import os
import random
from dataclasses import replace
from types import SimpleNamespace

import pytest

from iam import directory as ops
from iam.errors import IamError
from iam.model import Directory, KeyStatus
from node.base import limits
from node.base.errors import QuorumLost
from node.base.protocol import drive_ops
from node.cluster.drives.monitored_drive import DriveState
from node.services.identity import directory_log, directory_repair
from node.services.identity.directory_encryption import DOCUMENT, DirectoryCipher
from node.services.identity.directory_store import SEGMENT_PREFIX
from node.services.identity.local_copies import LocalDirectoryCopies
from node.services.identity.replica import IdentityUnreadable
from node.storage_engine.folder_files import IamDataFile
from tests.fakes.virtual_time import SeededRng, run_virtual
from tests.unit.services.identity.identity_cluster import (
    CLUSTER_ID,
    CORRUPT,
    KEKS,
    IdentityCluster,
    change,
    create_user,
)

SETTLE_S = 25.0


@pytest.fixture(autouse=True)
def _use_a_small_log_and_frequent_checks(monkeypatch):
    monkeypatch.setattr(limits, "IDENTITY_HEAD_BYTES", 1500)
    monkeypatch.setattr(directory_log, "MAX_COPY_BYTES", 4000)
    monkeypatch.setattr(directory_repair, "CHECK_INTERVAL_S", 10.0)
    monkeypatch.setattr(os, "fsync", lambda _: None)


class OneDrive:
    """The part of a drive dispatcher that the copies use."""

    def __init__(self, path):
        path.mkdir(exist_ok=True)
        self.files = IamDataFile(str(path))

    def local_drives(self):
        return [SimpleNamespace(drive_id=b"drive", state=DriveState.ONLINE)]

    async def request_decoded_reply(self, drive_id, op, *, deadline):
        files, space = self.files, SimpleNamespace(use_reserve=lambda _: None)
        return {
            drive_ops.IdentityRead: files.read,
            drive_ops.IdentityWrite: lambda: files.write(op, space),
            drive_ops.IdentityLogList: files.list_segments,
            drive_ops.IdentityLogRead: lambda: files.read_segment(op.name),
            drive_ops.IdentityLogWrite: lambda: files.write_segment(op, space),
            drive_ops.IdentityLogDelete: lambda: files.delete_segments(op.names),
        }[type(op)]()


class World(IdentityCluster):
    def __init__(self, root, nodes=1):
        self.root = root
        super().__init__(nodes)
        self.drive = root / self.names[0]

    def open_copies(self, name):
        return LocalDirectoryCopies(OneDrive(self.root / name), self.clock)

    async def restart_all(self):
        for name in self.names:
            await self.nodes[name].identity.close()
        for name in self.names:
            self.restart(name).identity.start()
        await asyncio.sleep(SETTLE_S)

    async def list_users(self):
        directory = await self.identity().get_directory(deadline=self.by(9))
        return {user.name for user in directory.users}


@pytest.mark.parametrize(("nodes", "users"), [(1, 1), (1, 30), (3, 30)])
def test_any_sequence_of_single_faults_loses_no_identity(tmp_path, nodes, users):
    async def scenario():
        world, rng = World(tmp_path, nodes), random.Random(nodes + users)
        world.is_finalized = users > 1
        documents, names = world.store.documents, {f"user{number}" for number in range(users)}
        for name in sorted(names):
            await world.new_key(name)
        await world.restart_all()
        for step in range(60 // nodes):
            segments = sorted(world.drive.glob("identity-log/*"))
            assert bool(segments) == world.is_finalized
            file, name = world.drive / "identity", DOCUMENT
            if segments and rng.random() < 0.6:
                file = rng.choice(segments)
                name = SEGMENT_PREFIX + file.name
            data, stored = file.read_bytes(), documents[name]
            fault = rng.choice(["flip", "short", "long", "empty", "delete", "corrupt", "lose"])
            if fault == "lose" and nodes == 1:
                del documents[name]
            elif fault in ("corrupt", "lose"):
                documents[name] = replace(stored, data=CORRUPT)
            elif fault == "delete":
                file.unlink()
            elif fault == "flip":
                file.write_bytes(flip(data, rng.randrange(8 * len(data))))
            else:
                file.write_bytes(data[: {"short": -1, "long": 20, "empty": 0}[fault]])
            await (world.restart_all() if rng.random() < 0.5 else asyncio.sleep(SETTLE_S))
            assert documents[name].data == stored.data, (step, fault)
            assert file.read_bytes() == data or documents[name].version > stored.version, (
                step,
                fault,
            )
            assert await world.list_users() == names
            names.add(f"step{step}")
            await create_user(world.identity(), f"step{step}", deadline=world.by(9))
            await asyncio.sleep(4)

    run_virtual(scenario())


def flip(data, bit):
    return (int.from_bytes(data) ^ 1 << bit).to_bytes(len(data))


def test_every_flipped_bit_and_truncation_of_a_copy_is_detected():
    cipher, key = DirectoryCipher(KEKS, CLUSTER_ID, SeededRng()), bytes(32)
    data = cipher.encode_local_copy(cipher.encrypt(Directory(), key), 100, key)
    for bit in range(8 * len(data)):
        for damaged in (flip(data, bit), data[: bit // 8]):
            with pytest.raises(IamError):
                cipher.decrypt_local_copy(damaged)


def test_an_older_copy_is_used_only_if_the_operator_names_the_lost_version(tmp_path):
    async def scenario():
        world = World(tmp_path)
        key = await world.new_key("ann")
        await world.restart_all()
        old = (world.drive / "identity").read_bytes()
        await change(
            world.identity(),
            ops.set_access_key_status,
            key[0],
            KeyStatus.INACTIVE,
            deadline=world.by(5),
        )
        await asyncio.sleep(4)
        (world.drive / "identity").write_bytes(old)
        world.store.documents[DOCUMENT] = replace(world.store.documents[DOCUMENT], data=CORRUPT)
        for world.discarded_version in (None, 2, 4):
            await world.restart_all()
            with pytest.raises(IdentityUnreadable, match="DISCARD_IDENTITY_VERSION=3"):
                await world.identity().authenticate(world.request(*key), deadline=world.by(5))
        world.discarded_version = 3
        await world.restart_all()
        await world.new_key("bob")
        assert await world.list_users() == {"ann", "bob"}

    run_virtual(scenario())


def test_a_single_node_undoes_a_rollback_even_if_every_write_is_interrupted(tmp_path):
    def lose_response(step, _name):
        if step == "written":
            raise QuorumLost("no response")

    async def scenario():
        world = World(tmp_path)
        await world.new_key("ann")
        old = world.store.documents[DOCUMENT]
        await world.new_key("bob")
        await world.restart_all()
        newest = world.store.documents[DOCUMENT]
        world.store.documents[DOCUMENT], world.store.on_step = old, lose_response
        await world.restart_all()
        assert await world.list_users() == {"ann", "bob"}
        assert world.store.documents[DOCUMENT] == newest

    run_virtual(scenario())
