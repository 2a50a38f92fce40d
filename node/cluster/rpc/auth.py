"""Mutual authentication of peers by challenge and response, and MACs for the messages of a session.

Both ends derive keys from the cluster secret. The caller sends its name, target, lane, a nonce and a proof for each
secret that it has (Hello). The callee returns its name, incarnation, nonce, a session id and its own proofs
(Challenge). The caller verifies one and answers it (Proof), and both derive the session key from the transcript.
Replay is impossible because the transcript has both nonces and every batch has an authenticated counter per direction.

A proof lets its holder test guesses of the secret offline, so the callee gives none to a caller that has not shown
one (docs/decisions/0036).

The MAC covers the counter, the length and the first SEALED_BYTES of a batch: all of a control message, and the
start of a large one, whose shards have their own checksums. Use TLS against an attacker who can modify packets.

This module does no I/O: nonces and names are arguments.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Sequence

from node.cluster.rpc.errors import BAD_MESSAGE, WRONG_SECRET, PeerRefused
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb

PROTOCOL = 1
NONCE_BYTES = 16
SESSION_BYTES = 16
SEALED_BYTES = 16 * 1024
COUNTER_BYTES = 8
MAC_BYTES = 16
HEAD_BYTES = COUNTER_BYTES + MAC_BYTES
OPENINGS_KEPT = 4096
MAX_SECRETS = 2  # the current one and, during a rotation, the previous one

TO_CALLEE = b"to callee"
TO_CALLER = b"to caller"


class ClusterKeys:
    """Keys derived from the cluster's current secret and, during a rotation, its previous one.

    Proofs are made with both and either is accepted, so one rolling restart can change the secret.
    """

    def __init__(self, secret: bytes, previous: bytes | None = None) -> None:
        assert secret, "the cluster secret must not be empty"
        secrets = (secret,) if previous is None or previous == secret else (secret, previous)
        self.links = tuple(_derive_key(each, b"holdfast link v1") for each in secrets)
        self._beats = tuple(_derive_key(each, b"holdfast beat v1") for each in secrets)

    def sign_heartbeat(self, body: bytes) -> list[bytes]:
        """Returns a heartbeat's MACs, one per secret."""
        return [hmac.digest(key, body, "sha256") for key in self._beats]

    def verify_heartbeat(self, body: bytes, macs: Sequence[bytes]) -> bool:
        return _any_match(self.sign_heartbeat(body), macs)


def _any_match(expected: Sequence[bytes], offered: Sequence[bytes]) -> bool:
    return any(hmac.compare_digest(own, mac) for own in expected for mac in offered[:MAX_SECRETS])


def _derive_key(secret: bytes, purpose: bytes) -> bytes:
    return hmac.digest(secret, purpose, "sha256")


def _hash_handshake(hello: pb.Hello, challenge: pb.Challenge) -> bytes:
    digest = hashlib.sha256()
    for part in (
        str(hello.protocol).encode(),
        hello.node.encode(),
        hello.target.encode(),
        str(hello.incarnation).encode(),
        hello.lane.encode(),
        hello.nonce,
        challenge.node.encode(),
        str(challenge.incarnation).encode(),
        challenge.nonce,
        challenge.session,
    ):
        digest.update(len(part).to_bytes(4, "big"))
        digest.update(part)
    return digest.digest()


def build_hello_proofs(keys: ClusterKeys, hello: pb.Hello) -> list[bytes]:
    """Returns one proof per secret, for Hello.proofs. They can be replayed, so they open no session."""
    transcript = _hash_handshake(hello, pb.Challenge())
    return [hmac.digest(key, b"hello" + transcript, "sha256") for key in keys.links]


def verify_hello(keys: ClusterKeys, hello: pb.Hello) -> bool:
    return _any_match(build_hello_proofs(keys, hello), hello.proofs)


def build_callee_proofs(keys: ClusterKeys, hello: pb.Hello, challenge: pb.Challenge) -> list[bytes]:
    """Returns one proof per secret, for Challenge.proofs."""
    transcript = _hash_handshake(hello, challenge)
    return [hmac.digest(key, b"callee" + transcript, "sha256") for key in keys.links]


def answer_challenge(
    keys: ClusterKeys, hello: pb.Hello, challenge: pb.Challenge
) -> tuple[bytes, bytes]:
    """Verifies the callee and returns (proof, session key). Raises PeerRefused if no secret is shared."""
    transcript = _hash_handshake(hello, challenge)
    for key in keys.links:
        expected = hmac.digest(key, b"callee" + transcript, "sha256")
        for offered in challenge.proofs[:MAX_SECRETS]:
            if hmac.compare_digest(expected, offered):
                proof = hmac.digest(key, b"caller" + transcript, "sha256")
                return proof, hmac.digest(key, b"session" + transcript, "sha256")
    raise wrong_secret_error(hello.target)


def verify_caller(
    keys: ClusterKeys, hello: pb.Hello, challenge: pb.Challenge, proof: bytes
) -> bytes:
    """Verifies the caller's proof and returns the session key. Raises PeerRefused if it is wrong."""
    transcript = _hash_handshake(hello, challenge)
    for key in keys.links:
        if hmac.compare_digest(hmac.digest(key, b"caller" + transcript, "sha256"), proof):
            return hmac.digest(key, b"session" + transcript, "sha256")
    raise wrong_secret_error(hello.node)


def wrong_secret_error(peer: str) -> PeerRefused:
    return PeerRefused(
        WRONG_SECRET, f"peer {peer} does not share this cluster's secret (HOLDFAST_CLUSTER_SECRET)"
    )


class MessageAuthenticator:
    """Adds or verifies the MAC and sequence number of messages in one direction of a session."""

    __slots__ = ("_counter", "_keyed")

    def __init__(self, key: bytes, direction: bytes) -> None:
        self._keyed = hashlib.blake2b(key=key, digest_size=MAC_BYTES, person=direction)
        self._counter = 0

    def sign(self, *parts: bytes) -> bytes:
        """Returns the message whose body consists of `parts`."""
        self._counter += 1
        head = self._counter.to_bytes(COUNTER_BYTES, "big")
        length, covered = 0, b""
        for part in parts:
            length += len(part)
            covered += part[: SEALED_BYTES - len(covered)]
        return b"".join((head, self._compute_mac(head, length, covered), *parts))

    def verify(self, message: bytes) -> memoryview:
        """Returns the body. Raises PeerRefused if this is not the session's next authentic message."""
        head = bytes(message[:COUNTER_BYTES])
        body = memoryview(message)[HEAD_BYTES:]
        expected = self._compute_mac(head, len(body), body[:SEALED_BYTES])
        if not hmac.compare_digest(expected, message[COUNTER_BYTES:HEAD_BYTES]):
            raise PeerRefused(BAD_MESSAGE, "session message has an invalid MAC")
        self._counter += 1
        if int.from_bytes(head, "big") != self._counter:
            raise PeerRefused(BAD_MESSAGE, "session message is out of order")
        return body

    def _compute_mac(self, head: bytes, length: int, covered: bytes | memoryview) -> bytes:
        digest = self._keyed.copy()
        digest.update(head + length.to_bytes(8, "big") + covered)
        return digest.digest()


class StreamHeaderAuthenticator:
    """Authenticates the first message of each shard transfer. They may arrive in any order, but only once each."""

    __slots__ = ("_counter", "_floor", "_key", "_seen")

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._counter = 0
        self._floor = 0
        self._seen: set[int] = set()

    def sign(self, opening: pb.Opening) -> None:
        self._counter += 1
        opening.counter = self._counter
        opening.mac = self._compute_mac(opening)

    def verify(self, opening: pb.Opening) -> None:
        """Raises PeerRefused if the message is forged or replayed."""
        if not hmac.compare_digest(self._compute_mac(opening), opening.mac):
            raise PeerRefused(BAD_MESSAGE, "stream header has an invalid MAC")
        if opening.counter <= self._floor or opening.counter in self._seen:
            raise PeerRefused(BAD_MESSAGE, "stream header was replayed")
        self._seen.add(opening.counter)
        if len(self._seen) > OPENINGS_KEPT:
            ordered: Sequence[int] = sorted(self._seen)
            self._floor = ordered[OPENINGS_KEPT // 2]
            self._seen = {each for each in ordered if each > self._floor}

    def _compute_mac(self, opening: pb.Opening) -> bytes:
        digest = hashlib.blake2b(key=self._key, digest_size=MAC_BYTES, person=b"opening")
        for part in (
            opening.session,
            opening.counter.to_bytes(8, "big"),
            opening.bound_ms.to_bytes(8, "big"),
            opening.request_id.encode(),
            opening.header,
        ):
            digest.update(len(part).to_bytes(8, "big"))
            digest.update(part)
        return digest.digest()


class IncarnationTable:
    """Records each node's latest incarnation (start number), to reject messages from its earlier processes."""

    __slots__ = ("_highest",)

    def __init__(self) -> None:
        self._highest: dict[str, int] = {}

    def highest_seen(self, node: str) -> int:
        """Returns the node's highest known incarnation, or 0."""
        return self._highest.get(node, 0)

    def record_if_current(self, node: str, incarnation: int) -> bool:
        """Records an authenticated incarnation. Returns False if it is stale."""
        highest = self._highest.get(node, 0)
        if incarnation < highest:
            return False
        if incarnation > highest:
            self._highest[node] = incarnation
        return True
