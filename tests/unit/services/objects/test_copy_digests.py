"""A copy's ETag and checksums are those of its plaintext, and a whole part of the source is not hashed again."""

from __future__ import annotations

import hashlib
import itertools
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from node.base.errors import HoldfastError
from node.base.model.checksums import ALGORITHMS, DEFAULT, new_digest
from node.base.model.cold_storage import is_remote_only
from node.base.model.encryption import EncryptionSettings, SseMethod
from node.base.model.listings import CompletedPart
from node.base.model.objects import ByteRange, NewObjectMetadata
from node.base.protocol import record as records
from node.cluster.shards import upload_bodies
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.checksums import checksum
from tests.fakes.in_process_cluster import make_data, simulate, simulate_with
from tests.fakes.key_ring import PlaintextKeyRing
from tests.fakes.migrating_cluster import HERE, SOURCE, MigratingCluster
from tests.unit.services.object_jobs.cold_cluster import ColdCluster

ENCRYPTIONS = (
    None,
    EncryptionSettings(method=SseMethod.S3),
    EncryptionSettings(method=SseMethod.KMS),
    EncryptionSettings(method=SseMethod.CUSTOMER, customer_key=bytes(range(32))),
)
SIZES = (1, 1000, 300_000, 1_100_000)  # inline, one stripe, and several


@pytest.fixture(autouse=True)
def plain_keys_and_small_parts(monkeypatch):
    monkeypatch.setattr("node.app.engine.MasterKeyRing", lambda *_: PlaintextKeyRing())
    monkeypatch.setattr("node.services.objects.multipart.MIN_PART_BYTES", 1)


@pytest.fixture
def hashed(monkeypatch):
    """The bytes that copies have hashed, by algorithm."""
    counts = Counter()

    def counting(name, digest):
        def update(data):
            counts[name] += len(data)
            digest.update(data)

        return SimpleNamespace(update=update, digest=digest.digest)

    md5 = SimpleNamespace(md5=lambda **_: counting("ETag", hashlib.md5()))
    monkeypatch.setattr(upload_bodies, "hashlib", md5)
    monkeypatch.setattr(upload_bodies, "new_digest", lambda name: counting(name, new_digest(name)))
    return counts


def key_of(encryption):
    return encryption.customer_key if encryption else b""


def assert_digests(found, data, algorithm):
    assert found.etag == hashlib.md5(data).hexdigest()
    assert found.checksums == {algorithm: checksum(algorithm, data)}


async def store_source(store, rng, deadline):
    """Stores a random object, and returns its parts, checksum algorithm and encryption."""
    algorithm, encryption = rng.choice(list(ALGORITHMS)), rng.choice(ENCRYPTIONS)
    count = rng.choice((0, 0, 1, 3))
    parts = [rng.randbytes(rng.choice(SIZES)) for _ in range(count or 1)]
    if rng.random() < 0.15:
        parts[-1] = b""
    if not count:
        body = BytesBody(parts[0])
        body.checksum = algorithm
        new = NewObjectMetadata(encryption=encryption)
        await store.put("bucket", "source", body, new, deadline=deadline)
    else:
        kind = rng.choice(ALGORITHMS[algorithm].kinds)
        new = NewObjectMetadata(
            checksum_algorithm=algorithm, checksum_type=kind, encryption=encryption
        )
        upload = await store.create_upload("bucket", "source", new, deadline=deadline)
        name, done = ("bucket", "source", upload.upload_id), []
        options = {"customer_key": key_of(encryption), "deadline": deadline}
        for number, data in enumerate(parts, 1):
            part = await store.upload_part(*name, number, BytesBody(data), **options)
            done.append(CompletedPart(number=part.number, etag=part.etag, checksums=part.checksums))
        await store.complete_upload(*name, tuple(done), checksums={}, **options)
    if rng.random() < 0.3:  # as a migration keeps the ETag of an encrypted source
        await store.update_metadata(
            "bucket", "source", lambda it: records.replace(it, etag="f" * 32), deadline=deadline
        )
    return parts, algorithm, encryption


@pytest.mark.parametrize("seed", range(4))
def test_digests_are_those_of_the_plaintext_and_whole_parts_are_not_hashed(seed, hashed):
    rng = random.Random(seed)

    def assert_hashed(data, is_one_part, algorithm, stored):
        names = ("ETag", algorithm) if not is_one_part else (algorithm,) * (algorithm != stored)
        assert +hashed == +Counter(dict.fromkeys(names, len(data)))

    async def check(store, deadline):
        parts, stored, source_encryption = await store_source(store, rng, deadline)
        data, encryption = b"".join(parts), rng.choice(ENCRYPTIONS)
        options = {"source_customer_key": key_of(source_encryption), "deadline": deadline}
        requested = rng.choice(("", "", stored, *ALGORITHMS)[: rng.choice((3, 13))])
        new = NewObjectMetadata(checksum_algorithm=requested, encryption=encryption)

        async def describe(_):
            return new

        hashed.clear()
        copy = await store.copy(
            "bucket", "source", "bucket", "copy", describe, encryption=encryption, **options
        )
        assert_digests(copy, data, requested or stored)
        assert_digests(copy.parts[0], data, requested or stored)
        assert_hashed(data, data in parts, requested or stored, stored)

        upload = await store.create_upload("bucket", "parts", new, deadline=deadline)
        ends = list(itertools.accumulate(map(len, parts), initial=0))
        exact = list(itertools.pairwise(ends))
        shifted = [(a + x, b + y) for a, b in exact for x, y in ((1, 0), (0, -1), (1, 1), (0, 1))]
        for start, end in [(0, len(data)), *exact, *rng.sample(shifted, 3)]:
            if 0 <= start < end <= len(data):
                wanted = None if end - start == len(data) else ByteRange(first=start, last=end - 1)
                target = ("bucket", "parts", upload.upload_id, 1)
                hashed.clear()
                part = await store.copy_part(
                    "bucket", "source", wanted, *target, customer_key=key_of(encryption), **options
                )
                assert_digests(part, data[start:end], requested or DEFAULT)
                assert_hashed(data[start:end], (start, end) in exact, requested or DEFAULT, stored)

        await store.delete("bucket", "source", deadline=deadline)
        reading = await store.get(
            "bucket", "copy", customer_key=key_of(encryption), deadline=deadline
        )
        assert b"".join([bytes(chunk) async for chunk in reading.chunks()]) == data
        await reading.close()

    async def scenario(world):
        await world.bucket()
        for _ in range(20):
            await world.on(1, check)

    simulate(scenario, nodes=1, drives=1 if seed % 2 else 4)


def test_part_without_stored_digests_is_hashed():
    def forget(record):
        part = records.replace(record.parts[0], etag="", checksums={})
        return records.replace(record, parts=(part,))

    async def scenario(world):
        await world.bucket()
        await world.put("k", data := make_data(1000))
        await world.on(1, lambda o, d: o.update_metadata("bucket", "k", forget, deadline=d))
        copy = await world.on(1, lambda o, d: o.copy("bucket", "k", "bucket", "c", deadline=d))
        assert_digests(copy, data, DEFAULT)

    simulate(scenario, nodes=1, drives=1)


def test_corrupt_source_is_not_copied():
    async def scenario(world):
        await world.bucket()
        await world.put("k", make_data(3_000_000))
        files = world.all_disks()[0].files
        (name,) = files
        damaged = bytearray(files[name])
        damaged[-1000] ^= 1
        files[name] = type(files[name])(damaged)
        with pytest.raises(HoldfastError):
            await world.on(1, lambda o, d: o.copy("bucket", "k", "bucket", "c", deadline=d))
        assert await world.keys() == ["k"]

    simulate(scenario, nodes=1, drives=1)


def test_source_in_cold_storage():
    async def scenario(world):
        await world.begin()
        await world.put("k", data := make_data(1_100_000))
        await world.midnight()
        await world.work()
        found = await world.on(
            1, lambda o, d: o.reader.find("bucket", "k", inline=False, deadline=d)
        )
        assert is_remote_only(found.record)
        copy = await world.on(1, lambda o, d: o.copy("bucket", "k", "bucket", "c", deadline=d))
        assert_digests(copy, data, DEFAULT)
        assert await world.get("c") == data

    simulate_with(ColdCluster, scenario)


def test_source_that_is_not_migrated_yet():
    async def scenario(world):
        await world.source()
        await world.put("k", data := make_data(300_000), bucket=SOURCE)
        await world.begin()
        copy = await world.client(lambda o, d: o.copy(HERE, "k", HERE, "c", deadline=d))
        assert_digests(copy, data, DEFAULT)
        assert await world.read("c") == data

    simulate_with(MigratingCluster, scenario)
