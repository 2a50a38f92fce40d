"""Encrypts the stored IAM directory with a data key, which is wrapped by the cluster secret.

The document holds the data key once for each secret that its writer knows (the current one and, during a rotation,
the previous one), under the id of that secret's key-encryption key (KEK). A node opens it with any of its secrets
or with the data key that it remembers, so nodes with the old and the new secret work together without re-encrypting
it.

The head of a log (node.services.identity.directory_log) has the same envelope with format 2. Its segments are encrypted
with the same data key and bound to their names, so a new secret rewrites only the head.

A store with a standby seals its link (node.services.identity.stored_link) together with the directory or the head, as
format 3 or 4. Older releases refuse these formats, so they cannot drop the link.

A node's local copy also stores the version, under a MAC of the data key. Otherwise a copy with a corrupt version
could pass for the newest.

Without a cluster secret, the root password is used instead. If a secret is set later, the root password still opens
the document, which is then wrapped with the secret.
"""

from __future__ import annotations

import contextlib
import hashlib
import hmac
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated

import msgspec

from iam.errors import CorruptDirectory, SealBroken, WrongSecret
from iam.model import Directory
from iam.secrets import KEY_BYTES, NONCE_BYTES, derive_kek, open_sealed, seal, unwrap_key, wrap_key
from iam.stored import encode as encode_directory
from node.runtime.interfaces import CpuExecutor, Rng

DOCUMENT = "config/iam/directory"
FORMAT = 1
HEAD_FORMAT = 2
_WITH_LINK = {FORMAT: 3, HEAD_FORMAT: 4}
_AAD_SUFFIXES = {FORMAT: b"", HEAD_FORMAT: b"\0head", 3: b"\0link", 4: b"\0link head"}
_MAX_WRAPS = 8


class _WrappedKey(msgspec.Struct, frozen=True, array_like=True):
    kek_id: bytes
    wrapped: bytes


class _StoredDirectory(msgspec.Struct, frozen=True, kw_only=True):
    format: int
    wraps: tuple[_WrappedKey, ...]
    sealed: bytes


class _StoredLocalCopy(msgspec.Struct, frozen=True, kw_only=True):
    format: int
    version: Annotated[int, msgspec.Meta(ge=0)]
    document: bytes
    mac: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyEncryptionKeys:
    """Key-encryption keys, 32 bytes each. `own` are used for writing, the current one first. `first` derives the
    key for a document that was written before the cluster had a secret.
    """

    own: tuple[bytes, ...]
    first: Callable[[], Awaitable[bytes]] | None = None
    adopted: tuple[bytes, ...] = ()  # of a replaced cluster; they only verify its sessions
    retired: tuple[bytes, ...] = ()  # they only open a document, which is then wrapped with `own`


@dataclass(frozen=True, slots=True)
class DecryptedDocument:
    """A decrypted directory, or head of a log. `rewrap` is true if only an older secret opens it."""

    plain: bytes = field(repr=False)
    is_head: bool
    data_key: bytes = field(repr=False)
    rewrap: bool
    link: bytes = field(default=b"", repr=False)


async def derive_keks(
    cluster_secret: str | None,
    previous_secret: str | None,
    root_password: str,
    cluster_id: bytes,
    cpu: CpuExecutor,
    known: tuple[bytes, ...] = (),
) -> KeyEncryptionKeys:
    """Derives the KEKs from the node's secrets, which takes about 0.2 s each, off the event loop.

    If the cluster has a secret, the root password's KEK is rarely needed and is derived on demand to keep start-up
    short. `known` holds the KEKs that another process of this node has already derived.
    """

    async def derive(secret: str) -> bytes:
        return await cpu.run(derive_kek, secret, cluster_id)

    own = list(known) or [await derive(cluster_secret or root_password)]
    if previous_secret and not known:
        own.append(await derive(previous_secret))
    return KeyEncryptionKeys(
        own=tuple(own), first=partial(derive, root_password) if cluster_secret else None
    )


def kek_id(kek: bytes) -> bytes:
    """Returns an 8-byte id that reveals nothing about the KEK."""
    return hmac.digest(kek, b"holdfast kek id 1", "sha256")[:8]


def read_kek_ids(local_copy: bytes) -> tuple[bytes, ...]:
    """Returns the ids of the KEKs that open a local copy, its writer's current one first. Raises CorruptDirectory."""
    wraps = _decode_directory(extract_document(local_copy)).wraps
    return tuple(wrap.kek_id for wrap in wraps)


def extract_document(local_copy: bytes) -> bytes:
    return _decode_local_copy(local_copy).document


class DirectoryCipher:
    def __init__(self, keks: KeyEncryptionKeys, cluster_id: bytes, rng: Rng) -> None:
        self._own = {kek_id(kek): kek for kek in keks.own}
        self._all = {kek_id(kek): kek for kek in (*keks.own, *keks.retired)}
        self._first = keks.first
        self._current = kek_id(keks.own[0])
        self._cluster_id = cluster_id
        self._rng = rng
        self._aad = DOCUMENT.encode() + b"\0" + cluster_id

    async def derive_kek_for_document(self, data: bytes) -> None:
        """Derives the root password's KEK if the document needs it. Call this before decrypting."""
        if self._first is None:
            return
        with contextlib.suppress(CorruptDirectory):  # decryption reports the error
            if not any(wrap.kek_id in self._all for wrap in _decode_directory(data).wraps):
                kek = await self._first()
                self._all[kek_id(kek)] = kek
                self._first = None

    async def derive_kek_for_local_copy(self, data: bytes) -> None:
        with contextlib.suppress(CorruptDirectory):
            await self.derive_kek_for_document(_decode_local_copy(data).document)

    def decrypt(self, data: bytes, remembered: bytes | None) -> DecryptedDocument:
        """Decrypts a document. Raises WrongSecret, SealBroken or CorruptDirectory."""
        stored = _decode_directory(data)
        data_key = self._unwrap_data_key(stored)
        mine = data_key is not None
        if data_key is None:
            data_key = remembered
        if data_key is None:
            raise WrongSecret
        plain = open_sealed(data_key, stored.sealed, self._build_aad(stored.format))
        current = any(wrap.kek_id == self._current for wrap in stored.wraps)
        link = b""
        if stored.format in _WITH_LINK.values():
            link, plain = msgspec.msgpack.decode(plain, type=tuple[bytes, bytes])
        is_head = stored.format in (HEAD_FORMAT, _WITH_LINK[HEAD_FORMAT])
        return DecryptedDocument(plain, is_head, data_key, mine and not current, link)

    def _unwrap_data_key(self, stored: _StoredDirectory) -> bytes | None:
        for wrap in stored.wraps:
            kek = self._all.get(wrap.kek_id)
            if kek is not None:
                return unwrap_key(kek, wrap.wrapped, cluster_id=self._cluster_id)
        return None

    def encrypt(self, directory: Directory, data_key: bytes, link: bytes = b"") -> bytes:
        return self._encrypt_document(FORMAT, encode_directory(directory), data_key, link)

    def encrypt_head(self, plain: bytes, data_key: bytes, link: bytes = b"") -> bytes:
        return self._encrypt_document(HEAD_FORMAT, plain, data_key, link)

    def encrypt_segment(self, plain: bytes, name: str, data_key: bytes) -> bytes:
        return seal(data_key, plain, self._rng.bytes(NONCE_BYTES), self._build_segment_aad(name))

    def decrypt_segment(self, data: bytes, name: str, data_key: bytes) -> bytes:
        """Raises SealBroken if the data was modified or is another segment."""
        return open_sealed(data_key, data, self._build_segment_aad(name))

    def _build_aad(self, document_format: int) -> bytes:
        return self._aad + _AAD_SUFFIXES[document_format]

    def _build_segment_aad(self, name: str) -> bytes:
        return self._aad + b"\0segment " + name.encode()

    def _encrypt_document(
        self, document_format: int, plain: bytes, data_key: bytes, link: bytes
    ) -> bytes:
        if link:
            document_format = _WITH_LINK[document_format]
            plain = msgspec.msgpack.encode((link, plain))
        nonce = self._rng.bytes
        wraps = tuple(
            _WrappedKey(
                name, wrap_key(kek, data_key, nonce(NONCE_BYTES), cluster_id=self._cluster_id)
            )
            for name, kek in self._own.items()
        )
        sealed = seal(data_key, plain, nonce(NONCE_BYTES), self._build_aad(document_format))
        return msgspec.msgpack.encode(
            _StoredDirectory(format=document_format, wraps=wraps, sealed=sealed)
        )

    def encode_local_copy(self, document: bytes, version: int, data_key: bytes) -> bytes:
        mac = self._compute_local_copy_mac(document, version, data_key)
        return msgspec.msgpack.encode(
            _StoredLocalCopy(format=FORMAT, version=version, document=document, mac=mac)
        )

    def decrypt_local_copy(self, data: bytes) -> tuple[int, DecryptedDocument]:
        """Returns a local copy's version and contents. Raises WrongSecret, SealBroken or CorruptDirectory."""
        copy = _decode_local_copy(data)
        opened = self.decrypt(copy.document, None)
        wanted = self._compute_local_copy_mac(copy.document, copy.version, opened.data_key)
        if not hmac.compare_digest(wanted, copy.mac):
            raise SealBroken
        return copy.version, opened

    def _compute_local_copy_mac(self, document: bytes, version: int, data_key: bytes) -> bytes:
        digest = hashlib.sha256(document).digest()
        prefix = b"holdfast identity copy 1" + version.to_bytes(8, "big") + self._cluster_id
        return hmac.digest(data_key, prefix + digest, "sha256")

    def new_log_origin(self) -> int:
        """Returns a random origin that no document's version reaches."""
        return 1 << 62 | int.from_bytes(self._rng.bytes(7))

    def new_data_key(self) -> bytes:
        return self._rng.bytes(KEY_BYTES)


def _decode_and_check_format[
    Stored: (_StoredDirectory, _StoredLocalCopy),
](data: bytes, kind: type[Stored], what: str, newest: int) -> Stored:
    try:
        stored = msgspec.msgpack.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise CorruptDirectory(f"{what} cannot be read: {error}") from None
    if not FORMAT <= stored.format <= newest:
        raise CorruptDirectory(
            f"{what} has format {stored.format}; this version reads up to {newest}"
        )
    return stored


def _decode_directory(data: bytes) -> _StoredDirectory:
    stored = _decode_and_check_format(
        data, _StoredDirectory, "the identity document", max(_AAD_SUFFIXES)
    )
    if not 0 < len(stored.wraps) <= _MAX_WRAPS:
        raise CorruptDirectory(f"the identity document has {len(stored.wraps)} wrapped keys")
    return stored


def _decode_local_copy(data: bytes) -> _StoredLocalCopy:
    return _decode_and_check_format(data, _StoredLocalCopy, "the copy of the identities", FORMAT)
