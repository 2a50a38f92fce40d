"""Encrypts request and response bodies of the MinIO admin API with a key derived from the caller's secret key.

    salt (32) | algorithm (1) | nonce (8) | fragments of 16 KiB, each with a 16-byte tag

The key is derived from the secret and the salt with Argon2id or PBKDF2. A fragment's nonce ends with its number.
Fragment 0 is empty and is not sent. Its tag, preceded by a byte that marks the last fragment, is the associated
data of all other fragments.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from node.runtime.interfaces import CpuExecutor, Rng
from node.runtime.system.shielding import shield

_SALT, _NONCE, _TAG, _FRAGMENT = 32, 8, 16, 16 * 1024
_HEAD = _SALT + 1 + _NONCE
_ARGON_AES, _ARGON_CHACHA, _PBKDF2_AES = 0, 1, 2
_PASSES, _MEMORY_KIB, _LANES = 1, 64 * 1024, 4
_ROUNDS = 8192

Cipher = AESGCM | ChaCha20Poly1305


class DecryptionFailed(Exception):
    """The body was not encrypted with this secret, or was damaged."""


class BodyCipher:
    """Encrypts and decrypts bodies one at a time, because deriving a key takes 64 MiB of memory."""

    def __init__(self, cpu: CpuExecutor, rng: Rng) -> None:
        self._cpu = cpu
        self._rng = rng
        self._lock = asyncio.Lock()

    async def encrypt(self, secret: str, data: bytes) -> bytes:
        return await self._run_in_thread(encrypt_body, secret, new_head(self._rng), data)

    async def decrypt(self, secret: str, data: bytes) -> bytes:
        return await self._run_in_thread(decrypt_body, secret, data)

    async def _run_in_thread(self, work: Callable[..., bytes], *arguments: object) -> bytes:
        await self._lock.acquire()
        # A timeout does not stop the thread, so it must not release the lock either.
        running = asyncio.ensure_future(self._cpu.run(work, *arguments))
        running.add_done_callback(self._release)
        return await shield(running)

    def _release(self, done: asyncio.Future[bytes]) -> None:
        self._lock.release()
        if not done.cancelled():
            done.exception()  # the request may have ended, and asyncio would log the error


def new_head(rng: Rng) -> bytes:
    return rng.bytes(_SALT) + bytes([_ARGON_AES]) + rng.bytes(_NONCE)


def encrypt_body(secret: str, head: bytes, data: bytes) -> bytes:
    """Encrypts `data`. `head` contains the salt, algorithm and nonce."""
    cipher, first = _derive_cipher(secret, head)
    parts = [data[at : at + _FRAGMENT] for at in range(0, len(data), _FRAGMENT)] or [b""]
    return head + b"".join(
        cipher.encrypt(
            _fragment_nonce(head, number), part, _final_fragment_flag(number, len(parts)) + first
        )
        for number, part in enumerate(parts, 1)
    )


def decrypt_body(secret: str, data: bytes) -> bytes:
    """Returns the plaintext. Raises DecryptionFailed."""
    head, rest, size = data[:_HEAD], data[_HEAD:], _FRAGMENT + _TAG
    if len(head) < _HEAD or head[_SALT] not in (_ARGON_AES, _ARGON_CHACHA, _PBKDF2_AES):
        raise DecryptionFailed
    cipher, first = _derive_cipher(secret, head)
    parts = [rest[at : at + size] for at in range(0, len(rest), size)] or [b""]
    try:
        return b"".join(
            cipher.decrypt(
                _fragment_nonce(head, number),
                part,
                _final_fragment_flag(number, len(parts)) + first,
            )
            for number, part in enumerate(parts, 1)
        )
    except InvalidTag:
        raise DecryptionFailed from None


def _derive_cipher(secret: str, head: bytes) -> tuple[Cipher, bytes]:
    """Returns the cipher and the tag of fragment 0."""
    salt, algorithm = head[:_SALT], head[_SALT]
    if algorithm == _PBKDF2_AES:
        key = hashlib.pbkdf2_hmac("sha256", secret.encode(), salt, _ROUNDS, 32)
    else:
        derivation = Argon2id(
            salt=salt, length=32, iterations=_PASSES, lanes=_LANES, memory_cost=_MEMORY_KIB
        )
        key = derivation.derive(secret.encode())
    cipher = ChaCha20Poly1305(key) if algorithm == _ARGON_CHACHA else AESGCM(key)
    return cipher, cipher.encrypt(_fragment_nonce(head, 0), b"", b"")


def _fragment_nonce(head: bytes, number: int) -> bytes:
    return head[_SALT + 1 :] + number.to_bytes(4, "little")


def _final_fragment_flag(number: int, count: int) -> bytes:
    return b"\x80" if number == count else b"\0"
