"""The join token, and the encrypted messages between a new node and the node that invited it.

Each message is the invitation's id, a nonce and AES-GCM ciphertext under the token's key. Its type is authenticated,
and so is the request that a response belongs to, so a message cannot be reflected or used in another exchange.
"""

from __future__ import annotations

import asyncio
import base64
import secrets
import zlib

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from node.base.errors import ConfigError, TargetFailed
from node.cluster.rpc.methods import Lane
from node.runtime.interfaces import InboundPeerStream, PeerTransport

JOIN_STREAM = "join"
ID_BYTES = 13
CLAIM_BYTES = 32
CLUSTER_PREFIX = 8  # characters of the cluster id
PROBE_TIMEOUT_S, ADMISSION_TIMEOUT_S, JOIN_TIMEOUT_S = 10.0, 30.0, 40.0
_EXPIRY_BYTES, _KEY_BYTES, _NONCE_BYTES, _CHECKSUM_BYTES = 5, 32, 12, 4
_PREFIX = "hfjoin1-"


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True):
    claim: bytes  # random, and stored on the new drives, so that only this machine can repeat the request
    address: str
    feature_level: int
    settings: dict[str, bytes]  # see shared_settings.hash_settings
    site: str = ""


class JoinResponse(msgspec.Struct, frozen=True, kw_only=True):
    refusal: str = ""
    is_temporary: bool = False  # the node may have been added all the same
    format: bytes = b""  # its `node` is the new node's id
    secrets: dict[str, str] = {}  # the values of holdfast.env


class Probe(msgspec.Struct, frozen=True):
    """Tests that the new node's address leads to the machine that sent the request."""


class ProbeResponse(msgspec.Struct, frozen=True):
    claim: bytes


class Invitation(msgspec.Struct, frozen=True, array_like=True):
    """The key is derived from the id, which begins with the expiry. An unused invitation is therefore not stored."""

    id: bytes
    key: bytes

    def __repr__(self) -> str:
        return f"Invitation({self.id.hex()})"

    @property
    def expires_s(self) -> int:
        return int.from_bytes(self.id[:_EXPIRY_BYTES])

    def seal(self, message: msgspec.Struct, request: bytes = b"") -> bytes:
        nonce, context = secrets.token_bytes(_NONCE_BYTES), type(message).__name__.encode()
        data = AESGCM(self.key).encrypt(nonce, msgspec.msgpack.encode(message), context + request)
        return self.id + nonce + data

    def unseal[M: msgspec.Struct](
        self, kind: type[M], sealed: bytes, request: bytes = b""
    ) -> M | None:
        """Returns None unless a holder of the key sent this message."""
        nonce, data = sealed[ID_BYTES : ID_BYTES + _NONCE_BYTES], sealed[ID_BYTES + _NONCE_BYTES :]
        try:
            plain = AESGCM(self.key).decrypt(nonce, data, kind.__name__.encode() + request)
            return msgspec.msgpack.decode(plain, type=kind) if sealed.startswith(self.id) else None
        except InvalidTag, ValueError, msgspec.DecodeError:
            return None


def generate_invitation_id(expires_s: int) -> bytes:
    return expires_s.to_bytes(_EXPIRY_BYTES) + secrets.token_bytes(ID_BYTES - _EXPIRY_BYTES)


def derive_invitation(invitation_id: bytes, *cluster_secrets: str) -> Invitation:
    derivation = HKDF(SHA256(), _KEY_BYTES, salt=invitation_id, info=b"holdfast join v1")
    return Invitation(invitation_id, derivation.derive(msgspec.msgpack.encode(cluster_secrets)))


class JoinToken(msgspec.Struct, frozen=True, array_like=True):
    invitation: Invitation
    cluster: str  # the start of its id
    address: str  # the peer port of the inviting node
    has_peer_tls: bool


def encode_token(token: JoinToken) -> str:
    data = msgspec.msgpack.encode(token)
    data += zlib.crc32(data).to_bytes(_CHECKSUM_BYTES)
    return _PREFIX + base64.urlsafe_b64encode(data).decode().rstrip("=")


def decode_token(text: str) -> JoinToken:
    """Raises ConfigError, which does not quote the token."""
    try:
        data = base64.urlsafe_b64decode(text.strip().removeprefix(_PREFIX) + "==")
        data, checksum = data[:-_CHECKSUM_BYTES], data[-_CHECKSUM_BYTES:]
        if zlib.crc32(data) != int.from_bytes(checksum):
            raise ValueError("wrong checksum")
        return msgspec.msgpack.decode(data, type=JoinToken)
    except ValueError, msgspec.DecodeError:
        raise ConfigError(
            "the join token is incomplete or mistyped: copy all of it from `holdfast node invite`"
        ) from None


async def respond_to_probe(stream: InboundPeerStream, invitation: Invitation, claim: bytes) -> None:
    probe = await stream.receive()
    if probe and invitation.unseal(Probe, probe) is not None:
        await stream.send(invitation.seal(ProbeResponse(claim), probe))


async def exchange(wire: PeerTransport, address: str, request: bytes, timeout_s: float) -> bytes:
    """Sends a message to a peer port, and returns the response or b"". Raises TargetFailed."""
    connection = wire.dial(address, Lane.CONTROL)
    try:
        async with asyncio.timeout(timeout_s):
            stream = connection.open(JOIN_STREAM)
            await stream.send(request)
            return await stream.receive() or b""
    except TimeoutError:
        raise TargetFailed(f"no response within {timeout_s:g} s") from None
    finally:
        connection.close()
