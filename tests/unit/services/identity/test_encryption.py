"""Tests the encryption of the stored identity directory."""

from __future__ import annotations

import pytest

from iam import directory as directories
from iam.errors import CorruptDirectory, SealBroken, WrongSecret
from iam.model import Directory
from iam.stored import decode
from node.services.identity.directory_encryption import (
    DirectoryCipher,
    KeyEncryptionKeys,
    derive_keks,
)
from tests.fakes.virtual_time import SeededRng
from tests.unit.services.identity.identity_cluster import CLUSTER_ID

OLD, NEW, OTHER = b"o" * 32, b"n" * 32, b"x" * 32
DATA_KEY = b"d" * 32
DIRECTORY = directories.add_user(Directory(), "ann", now_s=1.0)


def _vault(*own: bytes, first: bytes = b"", cluster: bytes = CLUSTER_ID) -> DirectoryCipher:
    async def derive() -> bytes:
        return first

    return DirectoryCipher(
        KeyEncryptionKeys(own=own, first=derive if first else None), cluster, SeededRng()
    )


async def test_opens_by_any_of_its_secrets() -> None:
    sealed = _vault(OLD).encrypt(DIRECTORY, DATA_KEY)
    for vault, rewrap in (
        (_vault(OLD), False),
        (_vault(NEW, OLD), True),
        (_vault(NEW, first=OLD), True),
    ):
        await vault.derive_kek_for_document(sealed)
        opened = vault.decrypt(sealed, None)
        assert (decode(opened.plain), opened.data_key, opened.rewrap) == (
            DIRECTORY,
            DATA_KEY,
            rewrap,
        )
    for reader in (_vault(OLD), _vault(NEW)):
        both = _vault(NEW, OLD).encrypt(DIRECTORY, DATA_KEY)
        assert not reader.decrypt(both, None).rewrap


def test_cached_data_key_opens_but_never_triggers_rewrapping() -> None:
    sealed = _vault(OLD).encrypt(DIRECTORY, DATA_KEY)
    with pytest.raises(WrongSecret):
        _vault(NEW).decrypt(sealed, None)
    opened = _vault(NEW).decrypt(sealed, DATA_KEY)
    assert decode(opened.plain) == DIRECTORY and not opened.rewrap


def test_altered_cut_and_moved_documents_are_refused() -> None:
    sealed = _vault(OLD).encrypt(DIRECTORY, DATA_KEY)
    altered = sealed[:-1] + bytes([sealed[-1] ^ 1])
    with pytest.raises(SealBroken):
        _vault(OLD).decrypt(altered, None)
    with pytest.raises(CorruptDirectory):
        _vault(OLD).decrypt(sealed[:20], None)
    with pytest.raises(CorruptDirectory, match="format 5"):
        _vault(OLD).decrypt(sealed.replace(b"\xa6format\x01", b"\xa6format\x05"), None)
    with pytest.raises(SealBroken):  # a directory cannot pass for the head of a log
        _vault(OLD).decrypt(sealed.replace(b"\xa6format\x01", b"\xa6format\x02"), None)
    with pytest.raises((WrongSecret, SealBroken)):
        _vault(OLD, cluster=b"another-cluster").decrypt(sealed, None)


class _InlineCpu:
    def __init__(self) -> None:
        self.calls = 0

    async def run(self, work, *arguments):  # type: ignore[no-untyped-def]
        self.calls += 1
        return work(*arguments)


async def test_the_root_password_stands_in_for_a_secret() -> None:
    cpu = _InlineCpu()
    without = await derive_keks(None, None, "root-password", CLUSTER_ID, cpu)
    given = await derive_keks("cluster-secret", "the-one-before", "root-password", CLUSTER_ID, cpu)
    assert cpu.calls == 3, "the root password is stretched only where a document needs it"
    assert len(without.own) == 1 and without.first is None
    assert len(given.own) == 2 and given.first is not None
    assert (await given.first(),) == without.own
    assert len({*given.own, *without.own}) == 3
