"""Master keys in a Vault: a fake one, of the documented protocol (tests.fakes.transit_server)."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.errors import CodedError, HoldfastError, QuorumLost, Unavailable
from node.identity.transit import KeysElsewhere, Transit
from node.limits import TRANSIT_KEY_MOST_S, TRANSIT_KEY_S, TRANSIT_KEYS, TRANSIT_REST_S
from node.runtime.http import Requests
from node.runtime.system import SystemRng, ThreadCpu
from tests.fakes.transit_server import TransitServer

KEY = bytes(range(32))


class Clock:
    def __init__(self) -> None:
        self.time = 0.0

    def monotonic(self) -> float:
        return self.time


class Inside:
    async def wrap(self, key_id: str, key: bytes, context: str) -> tuple[str, bytes]:
        return key_id, b"inside" + key

    async def unwrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        return wrapped.removeprefix(b"inside")


@pytest.fixture
def vault(tmp_path: Path) -> Iterator[TransitServer]:
    (tmp_path / "token").write_text("a-token\n")
    server = TransitServer("a-token")
    server.rotate("photos")
    yield server
    server.close()


def node(vault: TransitServer, folder: Path, clock: Clock | None = None) -> KeysElsewhere:
    transit = Transit(vault.address, str(folder / "token"), Requests().send, ThreadCpu())
    return KeysElsewhere(Inside(), transit, clock or Clock(), SystemRng())  # type: ignore[arg-type]


async def test_each_node_opens_what_others_wrapped(vault: TransitServer, tmp_path: Path) -> None:
    one, other = node(vault, tmp_path), node(vault, tmp_path)
    name, wrapped = await one.wrap("vault/photos", KEY, "context")
    assert name == "vault/photos" and KEY not in wrapped
    vault.rotate("photos")
    assert await other.unwrap(name, wrapped, "context") == KEY
    with pytest.raises(QuorumLost):
        await other.unwrap(name, wrapped, "another context")
    assert (
        await one.unwrap(*await one.wrap("holdfast", KEY, ""), "") == KEY
    )  # one of the cluster's own


async def test_a_silent_vault_stops_nothing_that_is_known(
    vault: TransitServer, tmp_path: Path
) -> None:
    clock = Clock()
    one, later_clock = node(vault, tmp_path, clock), Clock()
    fresh = node(vault, tmp_path, later_clock)
    name, wrapped = await one.wrap("vault/photos", KEY, "")
    for _ in range(100):
        await one.wrap(name, os.urandom(32), "")
    assert len(vault.asked) == 1
    vault.sealed = True
    clock.time = TRANSIT_KEY_S + 1
    _, later = await one.wrap(name, KEY, "")
    assert len(vault.asked) == 2  # it was asked, and did without
    assert await one.unwrap(name, wrapped, "") == await one.unwrap(name, later, "") == KEY
    for _ in range(100):
        await one.wrap(name, KEY, "")
        with pytest.raises(Unavailable, match="sealed"):
            await fresh.unwrap(name, wrapped, "")
    assert len(vault.asked) == 3  # one question each, and nobody else waited
    clock.time = TRANSIT_KEY_MOST_S + 1
    with pytest.raises(Unavailable, match="sealed"):
        await one.wrap(name, KEY, "")
    assert await one.unwrap(name, wrapped, "") == KEY
    vault.sealed = False
    later_clock.time = TRANSIT_REST_S
    assert await fresh.unwrap(name, wrapped, "") == KEY


async def test_what_is_remembered_has_a_bound(
    vault: TransitServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert TRANSIT_KEYS > 1000
    monkeypatch.setattr("node.identity.transit.TRANSIT_KEYS", 2)
    clock = Clock()
    one = node(vault, tmp_path, clock)
    made = []
    for _ in range(3):
        made.append(await one.wrap("vault/photos", KEY, ""))
        clock.time += TRANSIT_KEY_S
    vault.sealed = True
    for name, wrapped in made[1:]:
        assert await one.unwrap(name, wrapped, "") == KEY
    with pytest.raises(Unavailable):
        await one.unwrap(*made[0], "")


@pytest.mark.parametrize("name", ["missing", "../sys/seal", "a/b", "", ".."])
async def test_a_key_that_is_not_there_is_named(
    vault: TransitServer, tmp_path: Path, name: str
) -> None:
    with pytest.raises(CodedError) as caught:
        await node(vault, tmp_path).wrap(f"vault/{name}", KEY, "")
    assert caught.value.code == "KMS.NotFoundException"
    assert vault.asked in ([], ["/v1/transit/datakey/plaintext/missing"])


async def test_a_renewed_token_is_taken_and_a_wrong_one_is_told(
    vault: TransitServer, tmp_path: Path
) -> None:
    clock = Clock()
    one = node(vault, tmp_path, clock)
    vault.token = "renewed"
    with pytest.raises(Unavailable, match="permission denied"):
        await one.wrap("vault/photos", KEY, "")
    (tmp_path / "token").write_text("renewed")
    clock.time = TRANSIT_REST_S
    assert await one.wrap("vault/photos", KEY, "")
    (tmp_path / "token").unlink()
    with pytest.raises(HoldfastError, match="cannot be asked"):
        await node(vault, tmp_path).wrap("vault/photos", KEY, "")
