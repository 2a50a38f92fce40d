"""Implements server-side encryption, with one key per object and one nonce per part.

Data is encrypted with AES-256-GCM in the stripe buffer, in place and in order, before parity is computed. Drives
and peers see only ciphertext of the same length, so ranges, repair and relocation are unaffected. The record holds
each part's nonce and tag. A part that is read completely is authenticated before its last bytes are sent. A range
is decrypted in counter mode, and protected by the shard checksums like any other data.

The data key is wrapped by a master key of the cluster (SSE-S3, SSE-KMS), or by a key that the client sends with
each request and that is never stored (SSE-C).
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from iam.errors import SealBroken, WrongSecret
from iam.secrets import KEY_BYTES, NONCE_BYTES, TAG_BYTES, unwrap_key, wrap_key
from node.base.config import feature_levels
from node.base.errors import CodedError, DataCorrupt
from node.base.model.buckets import BucketInfo
from node.base.model.encryption import (
    CONTEXT,
    DEFAULT_ENCRYPTION,
    KEY_ID,
    KEY_MD5,
    METHOD,
    SEALS,
    VAULT_PREFIX,
    WRAPPED,
    EncryptionSettings,
    SseMethod,
)
from node.base.model.objects import Body, BodyDigests, MemoryCredit, ObjectReader
from node.base.protocol.parts import split_range_by_part
from node.base.protocol.record import Record
from node.runtime.interfaces import Rng

_SEAL_BYTES = NONCE_BYTES + TAG_BYTES
_BLOCK = 16  # AES block size
_FIRST_COUNTER = 2  # GCM uses counter 1 for its tag


class KeyRing(Protocol):
    """Wraps and unwraps the data encryption keys of objects with the cluster's master keys."""

    async def wrap(self, key_id: str, key: bytes, context: str) -> tuple[str, bytes]:
        """Returns (master key id, wrapped key). `key_id` "" selects the default. Raises KMS.NotFoundException."""
        ...

    async def unwrap(self, key_id: str, wrapped: bytes, context: str) -> bytes: ...

    async def rewrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        """Returns the same key, wrapped in a way that any node can unwrap now. `wrap` alone may rely on a cache."""
        ...

    async def check_can_unwrap(self, key_id: str, wrapped: bytes) -> None:
        """Raises the error that `unwrap` would raise on a node that has cached nothing."""
        ...


class EncryptingBody:
    """Wraps a `Body` and encrypts each chunk in place after hashing it."""

    def __init__(self, body: Body, key: bytes, nonce: bytes) -> None:
        self._body = body
        self._nonce = nonce
        self._encryptor = Cipher(algorithms.AES(key), modes.GCM(nonce)).encryptor()
        self.size = body.size
        self.checksum = body.checksum

    def enable_checksum(self, algorithm: str) -> None:
        self._body.enable_checksum(algorithm)

    async def readinto(self, view: memoryview) -> int:
        return await self._body.readinto(view)

    def update_digests(self, view: memoryview) -> None:
        self._body.update_digests(view)
        view[:] = self._encryptor.update(view)  # the library cannot encrypt in place

    async def finish_and_verify(self) -> BodyDigests:
        return await self._body.finish_and_verify()

    def finish_encryption(self) -> str:
        """Returns the nonce and tag as stored in the record. Call it after the last chunk."""
        self._encryptor.finalize()
        return _to_base64(self._nonce + self._encryptor.tag) if self.size else ""


@dataclass(frozen=True, slots=True)
class ObjectEncryptionKey:
    """An object's data encryption key, and the system metadata that stores it in wrapped form."""

    key: bytes = field(repr=False)
    system: dict[str, str]


class DataKeyManager:
    """Creates and unwraps the data encryption keys of objects."""

    def __init__(self, ring: KeyRing, rng: Rng) -> None:
        self._ring = ring
        self._rng = rng

    def encrypt_body(self, body: Body, key: ObjectEncryptionKey) -> EncryptingBody:
        return EncryptingBody(body, key.key, self._rng.bytes(NONCE_BYTES))

    async def create_data_key(
        self, info: BucketInfo, requested: EncryptionSettings | None, *, provisional: bool = False
    ) -> ObjectEncryptionKey | None:
        """Returns a data key for the requested encryption or the bucket's default, or None if there is neither.

        To store a body before the commit, ask for a `provisional` key and call `rewrap_data_key` afterwards.
        """
        requested = requested or default_encryption(info)
        if requested is None:
            return None
        key = self._rng.bytes(KEY_BYTES)
        if requested.customer_key:
            wrapped = wrap_key(requested.customer_key, key, self._rng.bytes(NONCE_BYTES))
            md5 = customer_key_md5(requested.customer_key)
            system = {METHOD: SseMethod.CUSTOMER, WRAPPED: _to_base64(wrapped), KEY_MD5: md5}
            return ObjectEncryptionKey(key, system)
        key_id, wrapped = await self._ring.wrap(requested.key_id, key, requested.context)
        system = {METHOD: requested.method, WRAPPED: _to_base64(wrapped), KEY_ID: key_id}
        if requested.context:
            system[CONTEXT] = requested.context
        if not provisional:
            system = await self.rewrap_data_key(system)
        return ObjectEncryptionKey(key, system)

    async def rewrap_data_key(self, system: Mapping[str, str]) -> dict[str, str]:
        """Returns a record's annotations for an immediate commit: its master key may have changed meanwhile."""
        if KEY_ID not in system:
            return dict(system)
        wrapped = base64.b64decode(system[WRAPPED])
        wrapped = await self._ring.rewrap(system[KEY_ID], wrapped, system.get(CONTEXT, ""))
        return {**system, WRAPPED: _to_base64(wrapped)}

    async def check_upload_master_key(self, upload: Record) -> None:
        """Raises if the upload's master key was withdrawn, so that the upload could not be completed."""
        if KEY_ID in upload.system:
            wrapped = base64.b64decode(upload.system[WRAPPED])
            await self._ring.check_can_unwrap(upload.system[KEY_ID], wrapped)

    async def unwrap_data_key(
        self, record: Record, customer_key: bytes
    ) -> ObjectEncryptionKey | None:
        """Returns an object's data key. Raises InvalidRequest or AccessDenied if the customer key does not match."""
        check_customer_key(record, customer_key)
        system = get_data_key_metadata(record)
        if not system:
            return None
        wrapped = base64.b64decode(system[WRAPPED])
        if system[METHOD] != SseMethod.CUSTOMER:
            key = await self._ring.unwrap(system[KEY_ID], wrapped, system.get(CONTEXT, ""))
            return ObjectEncryptionKey(key, system)
        try:
            return ObjectEncryptionKey(unwrap_key(customer_key, wrapped), system)
        except (SealBroken, WrongSecret) as error:
            raise DataCorrupt("The stored encryption key of the object is corrupt.") from error


def check_customer_key(record: Record, customer_key: bytes, *, writes: bool = False) -> None:
    """Requires a matching customer key if, and only if, the object uses SSE-C. `writes`: for a part upload."""
    if record.system.get(METHOD) != SseMethod.CUSTOMER:
        if customer_key:
            raise CodedError(
                "InvalidRequest", "The encryption parameters are not applicable to this object."
            )
        return
    if not customer_key:
        raise CodedError(
            "InvalidRequest",
            "The object was stored using a form of Server Side Encryption. The correct parameters must be "
            "provided to retrieve the object.",
        )
    if not hmac.compare_digest(customer_key_md5(customer_key), record.system[KEY_MD5]):
        raise CodedError(
            "InvalidRequest" if writes else "AccessDenied",
            "The provided encryption key does not match the key of the object.",
        )


_KEPT = (METHOD, WRAPPED, KEY_ID, CONTEXT, KEY_MD5)


def default_encryption(info: BucketInfo) -> EncryptionSettings | None:
    """Returns the bucket's default encryption. The setting is a method and an optional key id."""
    method, _, key_id = info.settings.get(DEFAULT_ENCRYPTION, "").partition(" ")
    return EncryptionSettings(method=method, key_id=key_id) if method else None


def uses_vault_by_default(settings: Mapping[str, str]) -> bool:
    return settings.get(DEFAULT_ENCRYPTION, "").partition(" ")[2].startswith(VAULT_PREFIX)


def require_vault_feature_level(supports: Callable[[int], bool]) -> None:
    if not supports(feature_levels.VAULT):
        raise CodedError(
            "InvalidRequest",
            f"Master keys in Vault need feature level {feature_levels.VAULT} on every node: upgrade the nodes, or "
            "unset HOLDFAST_FEATURE_LEVEL.",
        )


def customer_key_md5(key: bytes) -> str:
    return base64.b64encode(hashlib.md5(key, usedforsecurity=False).digest()).decode()


def get_data_key_metadata(record: Record) -> dict[str, str]:
    return {name: record.system[name] for name in _KEPT if name in record.system}


def merge_part_encryption_metadata(upload: Record, parts: Iterable[Record]) -> dict[str, str]:
    """Returns the encryption annotations of a completed multipart upload. `parts` must be in order."""
    if METHOD not in upload.system:
        return {}
    seals = b"".join(base64.b64decode(part.system.get(SEALS, "")) for part in parts)
    return {**get_data_key_metadata(upload), SEALS: _to_base64(seals)}


class DecryptingReader:
    """Wraps an `ObjectReader` of ciphertext and yields the plaintext."""

    def __init__(self, sealed: ObjectReader, key: ObjectEncryptionKey) -> None:
        self.record = sealed.record
        self.start = sealed.start
        self.end = sealed.end
        self._ciphertext = sealed
        self._key = key.key

    @property
    def min_memory_bytes(self) -> int:
        return 2 * self._ciphertext.min_memory_bytes

    async def chunks(self, credit: MemoryCredit | None = None) -> AsyncIterator[bytes | memoryview]:
        """Yields plaintext. A part that is read completely is authenticated before its last chunk."""
        parts = iter(self._part_decryptors())
        decryptor, left = next(parts, (None, 0))
        async for chunk in self._ciphertext.chunks(credit):
            view = memoryview(chunk)
            while view:
                if decryptor is None:
                    raise DataCorrupt("The data of the object is longer than its parts.")
                piece, view = view[:left], view[left:]
                left -= len(piece)
                plaintext = decryptor.decrypt(piece, last=not left)
                if not left:
                    decryptor, left = next(parts, (None, 0))
                yield plaintext

    def _part_decryptors(self) -> Iterable[tuple[_PartDecryptor, int]]:
        """Yields (decryptor, bytes to read) for each part in the range."""
        seals = self.record.system.get(SEALS, "")
        for each in split_range_by_part(self.record, self.start, self.end):
            seal, length = _decode_seal(seals, each.ordinal), each.end - each.start
            yield (
                _PartDecryptor(self._key, seal, each.start, whole=length == each.part.size),
                length,
            )

    async def close(self) -> None:
        await self._ciphertext.close()


class _PartDecryptor:
    """Decrypts one part of an object, starting at the byte offset `first`."""

    def __init__(self, key: bytes, seal: bytes, first: int, *, whole: bool) -> None:
        nonce, self._tag = seal[:NONCE_BYTES], seal[NONCE_BYTES:]
        self._gcm = Cipher(algorithms.AES(key), modes.GCM(nonce)).decryptor() if whole else None
        if self._gcm is None:
            counter = (_FIRST_COUNTER + first // _BLOCK).to_bytes(_BLOCK - NONCE_BYTES, "big")
            self._ctr = Cipher(algorithms.AES(key), modes.CTR(nonce + counter)).decryptor()
            self._ctr.update(bytes(first % _BLOCK))

    def decrypt(self, piece: memoryview, *, last: bool) -> bytes:
        if self._gcm is None:
            return self._ctr.update(piece)
        plaintext = self._gcm.update(piece)
        if last:
            try:
                self._gcm.finalize_with_tag(self._tag)
            except InvalidTag as error:
                raise DataCorrupt(
                    "The data of the object was altered after it was encrypted."
                ) from error
        return plaintext


def _decode_seal(seals: str, ordinal: int) -> bytes:
    """Returns the nonce and tag of one non-empty part, and decodes only the base64 around them."""
    group, skipped = divmod(ordinal * _SEAL_BYTES, 3)
    seal = base64.b64decode(seals[4 * group : 4 * (group + _SEAL_BYTES // 3 + 2)])
    if len(seal) < skipped + _SEAL_BYTES:
        raise DataCorrupt("The object has fewer encryption tags than parts.")
    return seal[skipped : skipped + _SEAL_BYTES]


def _to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
