"""Encrypts a backup with AES-256-GCM: as a file with a passphrase, and in transit with root's password.

    file    "HOLDFAST BACKUP\\n" | format (2) | cluster (32) | salt (16) | nonce (12) | ciphertext | SHA-256 of all that
    page    format (2) | salt (16) | nonce (12) | ciphertext

The plaintext is msgpack, and everything before the ciphertext is authenticated. The checksum only distinguishes
damage from a wrong passphrase. `cluster` is the SHA-256 of the cluster's id.
"""

from __future__ import annotations

import contextlib
import hashlib
import unicodedata
from collections.abc import Callable

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from iam.secrets import KEY_BYTES, NONCE_BYTES, TAG_BYTES
from node.base.limits import GIB
from node.services.backup.contents import FORMAT, Backup, InvalidBackup

MAX_FILE_BYTES = 1 * GIB
MAGIC = b"HOLDFAST BACKUP\n"
_FORMAT_BYTES, _DIGEST_BYTES, _SALT_BYTES = 2, 32, 16
FILE_HEADER_BYTES = len(MAGIC) + _FORMAT_BYTES + _DIGEST_BYTES

RandomBytes = Callable[[int], bytes]
_DeriveKey = Callable[[str, bytes], bytes]


def encrypt_file(backup: Backup, cluster_id: str, passphrase: str, random: RandomBytes) -> bytes:
    header = MAGIC + FORMAT.to_bytes(_FORMAT_BYTES) + _digest(cluster_id.encode())
    data = _encrypt(header, backup, _derive_file_key, passphrase, random)
    check_file_size(len(data) + _DIGEST_BYTES)
    return data + _digest(data)


def is_file_of_cluster(header: bytes, cluster_id: str) -> bool:
    return header.startswith(MAGIC) and header.endswith(_digest(cluster_id.encode()))


def check_file_size(size: int) -> None:
    if size > MAX_FILE_BYTES:
        raise InvalidBackup(f"it exceeds the limit of {MAX_FILE_BYTES:,} bytes for a backup")


def decrypt_file(data: bytes, get_passphrase: Callable[[], str]) -> Backup:
    """Raises InvalidBackup. The passphrase is requested only for an intact file."""
    check_file_size(len(data))
    if not data.startswith(MAGIC):
        raise InvalidBackup("it is not a file from `holdfast backup create`")
    body = data[:-_DIGEST_BYTES]
    if _digest(body) != data[-_DIGEST_BYTES:]:
        raise InvalidBackup("it is damaged or truncated; use another copy")
    _check_format(body[len(MAGIC) : FILE_HEADER_BYTES], "this command")
    given = get_passphrase()
    # White space around a passphrase is part of it, but invisible, and a paste easily adds or drops it.
    bare = given.replace("\ufeff", "").strip()
    for passphrase in dict.fromkeys((given, bare, f"{bare} ")):
        with contextlib.suppress(InvalidTag):
            return _decrypt(body, FILE_HEADER_BYTES, _derive_file_key, passphrase)
    raise InvalidBackup(
        "the passphrase is wrong. If it began or ended with spaces when the backup was made, include them"
    )


def encrypt_page(page: Backup, root_password: str, random: RandomBytes) -> bytes:
    return _encrypt(FORMAT.to_bytes(_FORMAT_BYTES), page, _derive_page_key, root_password, random)


def decrypt_page(data: bytes, root_password: str, reader: str) -> Backup:
    """Raises InvalidBackup, whose message may ask to upgrade the `reader`."""
    _check_format(data, reader)
    try:
        return _decrypt(data, _FORMAT_BYTES, _derive_page_key, root_password)
    except InvalidTag:
        raise InvalidBackup("a page is damaged, or not encrypted with root's password") from None


def _check_format(data: bytes, reader: str) -> None:
    if (found := int.from_bytes(data[:_FORMAT_BYTES])) > FORMAT:
        raise InvalidBackup(
            f"the backup has format {found}, and {reader} reads up to {FORMAT}: upgrade {reader}"
        )


def _derive_file_key(passphrase: str, salt: bytes) -> bytes:
    """Keyboards and editors encode the same letters differently, so the passphrase is normalized."""
    argon = Argon2id(salt=salt, length=KEY_BYTES, iterations=3, lanes=4, memory_cost=64 * 1024)
    return argon.derive(unicodedata.normalize("NFKC", passphrase).encode())


def _derive_page_key(password: str, salt: bytes) -> bytes:
    """A slow derivation would add nothing: the request's signature already allows fast guesses."""
    return HKDF(SHA256(), KEY_BYTES, salt, b"holdfast backup page").derive(password.encode())


def _encrypt(
    header: bytes, backup: Backup, derive: _DeriveKey, secret: str, random: RandomBytes
) -> bytes:
    salt, nonce = random(_SALT_BYTES), random(NONCE_BYTES)
    head = header + salt + nonce
    return head + AESGCM(derive(secret, salt)).encrypt(nonce, msgspec.msgpack.encode(backup), head)


def _decrypt(data: bytes, header_bytes: int, derive: _DeriveKey, secret: str) -> Backup:
    start = header_bytes + _SALT_BYTES + NONCE_BYTES
    if len(data) < start + TAG_BYTES:
        raise InvalidBackup("the backup is truncated")
    head = data[:start]
    cipher = AESGCM(derive(secret, head[header_bytes:-NONCE_BYTES]))
    plaintext = cipher.decrypt(head[-NONCE_BYTES:], data[start:], head)
    try:
        return msgspec.msgpack.decode(plaintext, type=Backup)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidBackup(f"the contents of the backup cannot be read: {error}") from None


def _digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()
