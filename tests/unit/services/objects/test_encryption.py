"""Tests that drives store only ciphertext and that altered ciphertext is not served."""

from __future__ import annotations

import dataclasses

import pytest

from node.base.errors import DataCorrupt
from node.base.limits import MIB
from node.base.model.encryption import SEALS, EncryptionSettings, SseMethod
from node.base.model.listings import CompletedPart
from node.base.model.objects import NewObjectMetadata
from node.base.protocol import record as records
from node.cluster.shards.object_reader import InMemoryReader
from node.cluster.shards.upload_bodies import BytesBody
from node.services.encryption import DataKeyManager, DecryptingReader, ObjectEncryptionKey
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.fakes.key_ring import PlaintextKeyRing
from tests.fakes.virtual_time import SeededRng
from tests.unit.services.rebalance.rebalancing import TWO_POOLS, move

S3 = NewObjectMetadata(encryption=EncryptionSettings(method=SseMethod.S3))


@pytest.fixture(autouse=True)
def plain_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replaces the master keys, because these nodes have no identity store."""
    monkeypatch.setattr("node.app.engine.MasterKeyRing", lambda *_: PlaintextKeyRing())


def stored(world: InProcessCluster) -> bytes:
    """Returns the contents of all drives."""
    found = []
    for disks in world.disks.values():
        for disk in disks:
            found += [bytes(data) for data in disk.files.values()]
            found += [bytes(file.data) for file in disk.segments.files.values()]
            found += [*disk.engine.rows.values(), *disk.engine.shards.values()]
    return b"".join(found)


@pytest.mark.parametrize("size", [100, 90_000, 2 * MIB + 77])
def test_drives_hold_ciphertext_that_survives_rebalance(size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        data = make_data(size)
        await world.on(1, lambda o, d: o.put("bucket", "k", BytesBody(data), S3, deadline=d))
        assert data[:64] not in stored(world)
        assert await world.get("k", at=3) == data
        world.set_weights(0, 1)
        await move(world)
        assert await world.get("k", at=3) == data

    simulate(scenario, **TWO_POOLS)


def test_parts_have_distinct_nonces() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        same = make_data(5 * MIB)
        upload = await world.on(1, lambda o, d: o.create_upload("bucket", "k", S3, deadline=d))
        done = []
        for number in (1, 2):
            part = await world.on(
                2,
                lambda o, d, n=number: o.upload_part(
                    "bucket", "k", upload.upload_id, n, BytesBody(same), deadline=d
                ),
            )
            done.append(CompletedPart(number=number, etag=part.etag))
        record = await world.on(
            3,
            lambda o, d: o.complete_upload(
                "bucket", "k", upload.upload_id, tuple(done), checksums={}, deadline=d
            ),
        )
        assert await world.get("k", at=4) == same * 2
        seals = record.system[SEALS]
        assert seals[:16] != seals[len(seals) // 2 :][:16]

    simulate(scenario)


async def test_altered_ciphertext_fails_the_read() -> None:
    encrypter = DataKeyManager(PlaintextKeyRing(), SeededRng(3))
    key = ObjectEncryptionKey(bytes(range(32)), {})
    data = make_data(50_000)
    body = encrypter.encrypt_body(BytesBody(data), key)
    sealed = bytearray(len(data))
    await body.readinto(memoryview(sealed))
    body.update_digests(memoryview(sealed)[:20_000])
    body.update_digests(memoryview(sealed)[20_000:])
    record = records.Record(
        epoch=bytes(24),
        base=bytes(24),
        kind=1,
        mtime_ns=0,
        size=len(data),
        parts=(records.Part(1, len(data), bytes(16), len(data)),),
        system={SEALS: body.finish_encryption()},
    )

    async def read(start: int, end: int) -> bytes:
        reading = DecryptingReader(InMemoryReader(record, sealed, start, end), key)
        return b"".join([bytes(chunk) async for chunk in reading.chunks()])

    assert await read(0, len(data)) == data
    for start, end in ((0, 1), (15, 17), (33_333, 50_000)):
        assert await read(start, end) == data[start:end]
    sealed[777] ^= 1
    with pytest.raises(DataCorrupt, match="altered"):
        await read(0, len(data))
    assert dataclasses.is_dataclass(key)
    assert repr(key.key) not in repr(key) and key.key.hex() not in repr(key)
