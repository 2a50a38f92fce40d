"""Encrypts and authenticates the messages between a primary and its standby.

A request is a header (protocol version, salt, a tag of its sender) and ciphertext. A response is a salt and ciphertext.
Each message has its own AES-256-GCM key, derived from the link's secret, its direction and its salt. Both authenticate
the request's header, so a response belongs to one request, and neither can pass for the other.
"""

from __future__ import annotations

import enum
import hashlib
import secrets

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from node.base.limits import KIB, MIB

PATH = "/_holdfast/standby"  # no bucket can have this name
CONTENT_TYPE = "application/x-holdfast-link"
PROTOCOL_VERSION = 1
MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES = 1 * MIB, 16 * MIB
OVERHEAD_BYTES = 1 * KIB  # at most, of a sealed message

_MAGIC = b"HFLINK"
_SALT_BYTES, _TAG_BYTES = 32, 16
_SALT_AT = len(_MAGIC) + 1
_TAG_AT = _SALT_AT + _SALT_BYTES
_HEADER_BYTES = _TAG_AT + _TAG_BYTES
_NONCE = bytes(12)  # each key encrypts one message


class Refusal(bytes, enum.Enum):
    """The body of a 403 response. It cannot be authenticated, so it must only ever be reported."""

    UNKNOWN_LINK = b"holdfast-link: unknown link"
    OWN_REQUEST = b"holdfast-link: own request"
    OLDER_PROTOCOL = b"holdfast-link: older protocol"  # of the store that responds
    NEWER_PROTOCOL = b"holdfast-link: newer protocol"


class Request(msgspec.Struct, frozen=True, array_like=True):
    message: bytes | None  # None only tests whether the node responds
    timeout_s: float


class Response(msgspec.Struct, frozen=True, array_like=True):
    message: bytes = b""
    error: tuple[str, str] | None = None  # the name of its class, and its text


def seal_request(secret: bytes, cluster_id: bytes, request: Request) -> bytes:
    salt = secrets.token_bytes(_SALT_BYTES)
    header = _MAGIC + bytes([PROTOCOL_VERSION]) + salt + _tag_sender(salt, cluster_id)
    plain = msgspec.msgpack.encode(request)
    return header + _derive_cipher(secret, b"request", salt).encrypt(_NONCE, plain, header)


def check_header(sealed: bytes, cluster_id: bytes) -> Refusal | None:
    """Returns the reason to refuse a request that shows without the secret."""
    if len(sealed) < _SALT_AT or not sealed.startswith(_MAGIC):
        return Refusal.UNKNOWN_LINK
    if (version := sealed[len(_MAGIC)]) != PROTOCOL_VERSION:
        return Refusal.OLDER_PROTOCOL if version > PROTOCOL_VERSION else Refusal.NEWER_PROTOCOL
    if sealed[_TAG_AT:_HEADER_BYTES] == _tag_sender(sealed[_SALT_AT:_TAG_AT], cluster_id):
        return Refusal.OWN_REQUEST
    return None


def open_request(secret: bytes, sealed: bytes) -> Request | None:
    """Returns None unless a holder of the secret sent it."""
    cipher = _derive_cipher(secret, b"request", sealed[_SALT_AT:_TAG_AT])
    try:
        plain = cipher.decrypt(_NONCE, memoryview(sealed)[_HEADER_BYTES:], sealed[:_HEADER_BYTES])
        return msgspec.msgpack.decode(plain, type=Request)
    except InvalidTag, msgspec.DecodeError:
        return None


def seal_response(secret: bytes, sealed_request: bytes, response: Response) -> bytes:
    salt, plain = secrets.token_bytes(_SALT_BYTES), msgspec.msgpack.encode(response)
    cipher = _derive_cipher(secret, b"response", salt)
    return salt + cipher.encrypt(_NONCE, plain, sealed_request[:_HEADER_BYTES])


def open_response(secret: bytes, sealed_request: bytes, sealed: bytes) -> Response | None:
    """Returns None unless a holder of the secret sent it in response to this request."""
    cipher = _derive_cipher(secret, b"response", sealed[:_SALT_BYTES])
    try:
        data = memoryview(sealed)[_SALT_BYTES:]
        plain = cipher.decrypt(_NONCE, data, sealed_request[:_HEADER_BYTES])
        return msgspec.msgpack.decode(plain, type=Response)
    except InvalidTag, msgspec.DecodeError:
        return None


def _tag_sender(salt: bytes, cluster_id: bytes) -> bytes:
    return hashlib.sha256(salt + cluster_id).digest()[:_TAG_BYTES]


def _derive_cipher(secret: bytes, direction: bytes, salt: bytes) -> AESGCM:
    info = b"holdfast standby link 1 " + direction
    return AESGCM(HKDF(SHA256(), 32, salt=salt, info=info).derive(secret))
