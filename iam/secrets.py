"""Key derivation, key wrapping, authenticated encryption ("sealing") and access key generation.

The cluster secret may be a passphrase, so the key-encryption key (KEK) is derived from it with scrypt, salted with
the cluster id. The KEK wraps one random data key, which encrypts everything else, so the secret can change without
re-encrypting data. The caller supplies random bytes and nonces.

Wrapped keys and sealed data are stored alike: a version byte, the nonce (12 bytes), then the AES-256-GCM ciphertext
with its tag (16 bytes). The version byte and the purpose are authenticated with the caller's associated data.
"""

from __future__ import annotations

import base64

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

from .errors import SealBroken, WrongSecret

KEY_BYTES = 32
NONCE_BYTES = 12
TAG_BYTES = 16
ACCESS_KEY_ID_CHARS = 20
SECRET_KEY_CHARS = 40
MIN_CLUSTER_ID_BYTES = 8

_VERSION = 1
_HEAD = bytes([_VERSION])
_WRAP = b"holdfast data key"
_SEAL = b"holdfast sealed"
# 64 MiB and about a fifth of a second: spent once at the start of a process.
_SCRYPT_N, _SCRYPT_R, _SCRYPT_P = 2**16, 8, 1
_BASE62 = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"


def derive_kek(cluster_secret: str, cluster_id: bytes) -> bytes:
    """Derives a cluster's 32-byte key-encryption key. This is deliberately slow."""
    if not cluster_secret:
        raise ValueError("the cluster secret is empty")
    if len(cluster_id) < MIN_CLUSTER_ID_BYTES:
        raise ValueError(f"a cluster id has at least {MIN_CLUSTER_ID_BYTES} bytes")
    salt = b"holdfast kek 1\0" + cluster_id
    stretched = Scrypt(salt=salt, length=KEY_BYTES, n=_SCRYPT_N, r=_SCRYPT_R, p=_SCRYPT_P)
    return stretched.derive(cluster_secret.encode("utf-8"))


def wrap_key(kek: bytes, data_key: bytes, nonce: bytes, *, cluster_id: bytes = b"") -> bytes:
    """Wrap a data key (32 bytes); ``nonce`` is 12 random bytes, fresh for each call."""
    if len(data_key) != KEY_BYTES:
        raise ValueError(f"a data key has {KEY_BYTES} bytes")
    return _encrypt(kek, data_key, nonce, _WRAP, cluster_id)


def unwrap_key(kek: bytes, wrapped: bytes, *, cluster_id: bytes = b"") -> bytes:
    """Returns the data key. Raises WrongSecret if it was wrapped with a different KEK."""
    if len(wrapped) != len(_HEAD) + NONCE_BYTES + KEY_BYTES + TAG_BYTES:
        raise SealBroken("the wrapped key has a wrong length")
    try:
        return _decrypt(kek, wrapped, _WRAP, cluster_id)
    except InvalidTag:
        raise WrongSecret from None


def seal(data_key: bytes, plaintext: bytes, nonce: bytes, aad: bytes) -> bytes:
    """Encrypts data. ``aad`` identifies its type and location, so that it cannot be reused elsewhere."""
    return _encrypt(data_key, plaintext, nonce, _SEAL, aad)


def open_sealed(data_key: bytes, sealed: bytes, aad: bytes) -> bytes:
    """Decrypt, or raise SealBroken."""
    try:
        return _decrypt(data_key, sealed, _SEAL, aad)
    except InvalidTag:
        raise SealBroken("the encrypted data was modified or belongs to another location") from None


def _encrypt(key: bytes, plaintext: bytes, nonce: bytes, purpose: bytes, aad: bytes) -> bytes:
    if len(key) != KEY_BYTES:
        raise ValueError(f"a key has {KEY_BYTES} bytes")
    if len(nonce) != NONCE_BYTES:
        raise ValueError(f"a nonce has {NONCE_BYTES} bytes")
    return _HEAD + nonce + AESGCM(key).encrypt(nonce, plaintext, _build_aad(purpose, aad))


def _decrypt(key: bytes, sealed: bytes, purpose: bytes, aad: bytes) -> bytes:
    if len(key) != KEY_BYTES:
        raise ValueError(f"a key has {KEY_BYTES} bytes")
    if sealed[:1] != _HEAD:
        raise SealBroken(f"the encrypted data does not have format version {_VERSION}")
    if len(sealed) < len(_HEAD) + NONCE_BYTES + TAG_BYTES:
        raise SealBroken("the encrypted data is truncated")
    nonce = sealed[1 : 1 + NONCE_BYTES]
    return AESGCM(key).decrypt(nonce, sealed[1 + NONCE_BYTES :], _build_aad(purpose, aad))


def _build_aad(purpose: bytes, aad: bytes) -> bytes:
    return _HEAD + purpose + b"\0" + aad


ACCESS_KEY_ID_RANDOM_BYTES = 12
SECRET_KEY_RANDOM_BYTES = 32


def generate_access_key_id(random: bytes) -> str:
    """Returns an access key id, "HF" and 18 characters from A-Z and 2-7, made from 12 random bytes."""
    if len(random) != ACCESS_KEY_ID_RANDOM_BYTES:
        raise ValueError(f"an access key id needs {ACCESS_KEY_ID_RANDOM_BYTES} random bytes")
    return "HF" + base64.b32encode(random).decode("ascii")[: ACCESS_KEY_ID_CHARS - 2]


def generate_secret_key(random: bytes) -> str:
    """Returns a secret key of 40 letters and digits (238 bits), made from 32 random bytes.

    It avoids base64's "+" and "/", which cause problems in shells, URLs and configuration files.
    """
    if len(random) != SECRET_KEY_RANDOM_BYTES:
        raise ValueError(f"a secret key needs {SECRET_KEY_RANDOM_BYTES} random bytes")
    number = int.from_bytes(random, "big")
    characters = []
    for _ in range(SECRET_KEY_CHARS):
        number, digit = divmod(number, len(_BASE62))
        characters.append(_BASE62[digit])
    return "".join(characters)


# Former names, kept for code that imports them.
access_key_id = generate_access_key_id
secret_key = generate_secret_key
