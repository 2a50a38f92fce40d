"""Tests that `MasterKeys` distinguishes a damaged wrapped key from a missing master key."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from iam import master_keys
from iam.model import Directory
from node.base.errors import CodedError, DataCorrupt
from node.runtime.system.system_resources import SystemClock, SystemRng
from node.services.identity.master_keys import MasterKeyRing

KEY = bytes(range(32))
CREATED = master_keys.create(Directory(), "k", b"1" * 32)
ROTATED = master_keys.rotate(CREATED, "k", b"2" * 32)


def make_ring(cached):
    async def directory(*, deadline):
        return cached

    async def fresh(*, deadline):
        return SimpleNamespace(directory=ROTATED)

    replica = SimpleNamespace(read_fresh_snapshot=fresh)
    identity = SimpleNamespace(get_directory=directory, replica=replica)
    return MasterKeyRing(lambda: identity, SystemClock(), SystemRng())


@pytest.fixture
def ring():
    return make_ring(ROTATED)


@pytest.mark.parametrize("cached", [Directory(), CREATED])
async def test_a_key_that_another_process_has_just_changed_is_found(ring, cached):
    _, wrapped = await ring.wrap("k", KEY, "")
    assert await make_ring(cached).unwrap("k", wrapped, "") == KEY


async def test_a_damaged_wrapped_key_is_corrupt(ring):
    _, wrapped = await ring.wrap("k", KEY, "")
    assert await ring.unwrap("k", wrapped, "") == KEY
    flipped = [
        wrapped[:at] + bytes([byte ^ 1]) + wrapped[at + 1 :] for at, byte in enumerate(wrapped)
    ]
    for damaged in (b"", wrapped[:-1], *flipped[2:]):  # the version's number is a hint
        with pytest.raises(DataCorrupt):
            await ring.unwrap("k", damaged, "")


async def test_vault_key_is_not_found_on_a_node_without_vault(ring):
    for call in (ring.unwrap, ring.rewrap):
        with pytest.raises(CodedError, match="no HOLDFAST_VAULT") as caught:
            await call("vault/photos", b"wrapped", "")
        assert caught.value.code == "KMS.NotFoundException"
