"""Master keys that stay elsewhere: in the transit engine of HashiCorp Vault or OpenBao.

Theory of operation. An object's key is wrapped by a data key, and that by the engine's key: the record holds both
results. Each node asks for a data key of its own every TRANSIT_KEY_S, so a write rarely asks, and keeps those that it
has seen. While the engine is silent, whatever is wrapped by a data key that the node knows is read as before, and
writes go on with the last one for TRANSIT_KEY_MOST_S. The engine's key itself never comes here.

Protocol: "Transit secrets engine (API)" of Vault's documentation, generate data key and decrypt data.
"""

from __future__ import annotations

import asyncio
import base64
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

import msgspec

from iam.errors import SealBroken, WrongSecret
from iam.secrets import KEY_BYTES, NONCE_BYTES, unwrap_key, wrap_key
from node.config import text_files
from node.errors import CodedError, QuorumLost, Unavailable
from node.limits import (
    TRANSIT_ANSWER_BYTES,
    TRANSIT_ANSWER_S,
    TRANSIT_AT_ONCE,
    TRANSIT_KEY_MOST_S,
    TRANSIT_KEY_S,
    TRANSIT_KEYS,
    TRANSIT_REST_S,
)
from node.runtime.ports import Clock, Cpu, Rng

PREFIX = "vault/"  # of the ids of these keys


class Answer(Protocol):
    @property
    def status(self) -> int: ...
    @property
    def body(self) -> bytes: ...


class Ring(Protocol):
    """node.buckets.encryption.KeyRing."""

    async def wrap(self, key_id: str, key: bytes, context: str) -> tuple[str, bytes]: ...
    async def unwrap(self, key_id: str, wrapped: bytes, context: str) -> bytes: ...


class _Said(msgspec.Struct):
    data: dict[str, Any] | None = None
    errors: list[str] = []


@dataclass(frozen=True, slots=True)
class _DataKey:
    plain: bytes = field(repr=False)
    ciphertext: str
    made_at: float


class Transit:
    """The engine at an address such as https://vault.example.com:8200/v1/transit."""

    def __init__(
        self,
        address: str,
        token_file: str,
        request: Callable[..., Awaitable[Answer]],
        cpu: Cpu,
    ) -> None:
        self._address = address.rstrip("/")
        self._token_file = Path(token_file)
        self._request = request
        self._cpu = cpu

    async def ask(self, path: str, body: Mapping[str, str]) -> dict[str, Any]:
        """KMS.NotFoundException where there is no such key; Unavailable for all else that is no answer."""
        try:
            async with asyncio.timeout(TRANSIT_ANSWER_S):
                # Each time: whoever renews the token writes it there.
                token = (await self._cpu.run(text_files.read, self._token_file)).strip()
                answer = await self._request(
                    "POST",
                    f"{self._address}/{path}",
                    {"x-vault-token": token, "x-vault-request": "true"},
                    msgspec.json.encode(body),
                    max_bytes=TRANSIT_ANSWER_BYTES,
                )
            said = msgspec.json.decode(answer.body or b"{}", type=_Said)
        except TimeoutError:
            raise Unavailable(f"the Vault did not answer within {TRANSIT_ANSWER_S:g} s") from None
        except (OSError, ValueError, msgspec.MsgspecError) as error:
            raise Unavailable(f"the Vault cannot be asked: {error}") from None
        if answer.status == 200 and said.data is not None:
            return said.data
        reason = "; ".join(said.errors) or "no reason"
        if answer.status in (400, 404) and "not found" in reason:
            name = path.rpartition("/")[2]
            raise CodedError("KMS.NotFoundException", f"Key '{PREFIX}{name}' does not exist")
        raise Unavailable(f"the Vault answered {answer.status}: {reason[:200]}")


class KeysElsewhere:
    """node.buckets.encryption.KeyRing: keys whose ids begin with PREFIX are in `transit`, the others `inside`."""

    def __init__(self, inside: Ring, transit: Transit, clock: Clock, rng: Rng) -> None:
        self._inside = inside
        self._transit = transit
        self._clock = clock
        self._rng = rng
        self._known: OrderedDict[str, bytes] = OrderedDict()  # ciphertext -> data key
        self._newest: OrderedDict[str, _DataKey] = OrderedDict()  # by the names of master keys
        self._asking = asyncio.Semaphore(TRANSIT_AT_ONCE)
        self._silent_until = float("-inf")
        self._problem = ""

    async def wrap(self, key_id: str, key: bytes, context: str) -> tuple[str, bytes]:
        if not key_id.startswith(PREFIX):
            return await self._inside.wrap(key_id, key, context)
        data_key = await self._to_wrap_with(key_id.removeprefix(PREFIX))
        nonce = self._rng.bytes(NONCE_BYTES)
        wrapped = wrap_key(data_key.plain, key, nonce, cluster_id=context.encode())
        ciphertext = data_key.ciphertext.encode()
        return key_id, len(ciphertext).to_bytes(2, "big") + ciphertext + wrapped

    async def unwrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        if not key_id.startswith(PREFIX):
            return await self._inside.unwrap(key_id, wrapped, context)
        end = 2 + int.from_bytes(wrapped[:2], "big")
        plain = await self._opened(key_id.removeprefix(PREFIX), wrapped[2:end].decode())
        try:
            return unwrap_key(plain, wrapped[end:], cluster_id=context.encode())
        except (SealBroken, WrongSecret) as error:
            raise QuorumLost("the key of this object is damaged") from error

    # ---- data keys ---------------------------------------------------------------------------------------
    async def _to_wrap_with(self, name: str) -> _DataKey:
        if (found := self._young(name, TRANSIT_KEY_S)) is not None:
            return found
        async with self._asking:
            if (found := self._young(name, TRANSIT_KEY_S)) is not None:  # others have asked
                return found
            try:
                said = await self._ask(f"datakey/plaintext/{_part(name)}", {"bits": "256"})
            except Unavailable:
                if (found := self._young(name, TRANSIT_KEY_MOST_S)) is not None:
                    return found
                raise
        plain, ciphertext = _bytes(said.get("plaintext")), str(said.get("ciphertext", ""))
        if len(plain) != KEY_BYTES or not ciphertext:
            raise Unavailable("the Vault gave no data key")
        made = _DataKey(plain, ciphertext, self._clock.monotonic())
        _keep(self._newest, name, made)
        _keep(self._known, ciphertext, plain)
        return made

    async def _ask(self, path: str, body: Mapping[str, str]) -> dict[str, Any]:
        """After a failure nobody waits for the next one: TRANSIT_REST_S later somebody tries again."""
        if self._clock.monotonic() < self._silent_until:
            raise Unavailable(self._problem)
        try:
            return await self._transit.ask(path, body)
        except Unavailable as error:
            self._silent_until = self._clock.monotonic() + TRANSIT_REST_S
            self._problem = str(error)
            raise

    def _young(self, name: str, most_s: float) -> _DataKey | None:
        found = self._newest.get(name)
        if found is None or self._clock.monotonic() - found.made_at >= most_s:
            return None
        return found

    async def _opened(self, name: str, ciphertext: str) -> bytes:
        if ciphertext not in self._known:
            async with self._asking:
                if ciphertext not in self._known:
                    body = {"ciphertext": ciphertext}
                    said = await self._ask(f"decrypt/{_part(name)}", body)
                    _keep(self._known, ciphertext, _bytes(said.get("plaintext")))
        self._known.move_to_end(ciphertext)
        return self._known[ciphertext]


def _keep(kept: OrderedDict[str, Any], name: str, value: object) -> None:
    """What was used longest ago goes."""
    kept[name] = value
    if len(kept) > TRANSIT_KEYS:
        kept.popitem(last=False)


def _part(name: str) -> str:
    """Names of the engine's keys have these characters alone: nothing leads to another path."""
    if (
        not name
        or not all(c.isascii() and (c.isalnum() or c in "_-.") for c in name)
        or name[0] == "."
    ):
        raise CodedError("KMS.NotFoundException", f"Key '{PREFIX}{name[:100]}' does not exist")
    return name


def _bytes(text: object) -> bytes:
    try:
        return base64.b64decode(str(text), validate=True)
    except ValueError:
        raise Unavailable("the Vault's answer has no key") from None
