"""Tests the peer handshake, message authentication, replay protection and error encoding."""

from __future__ import annotations

import pytest

from node.base import errors
from node.base.errors import TargetFailed
from node.cluster.rpc import auth
from node.cluster.rpc.errors import (
    BAD_MESSAGE,
    WRONG_SECRET,
    PeerRefused,
    decode_error,
    encode_error,
)
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from tests.fakes.retained_items import count_retained

KEY = bytes(32)


def handshake(
    caller: auth.ClusterKeys, callee: auth.ClusterKeys, **tampered: object
) -> tuple[bytes, bytes]:
    """Returns the session keys of both ends. `tampered` holds the Hello fields that were changed in transit."""
    hello = pb.Hello(protocol=1, node="a", target="b", incarnation=1, lane="fast", nonce=b"n" * 16)
    seen = pb.Hello()
    seen.CopyFrom(hello)
    for name, value in tampered.items():
        setattr(seen, name, value)
    challenge = pb.Challenge(node="b", incarnation=2, nonce=b"m" * 16, session=b"s" * 16)
    challenge.proofs.extend(auth.build_callee_proofs(callee, seen, challenge))
    proof, at_caller = auth.answer_challenge(caller, hello, challenge)
    return at_caller, auth.verify_caller(callee, seen, challenge, proof)


def test_both_ends_get_the_same_key() -> None:
    keys = auth.ClusterKeys(b"secret")
    at_caller, at_callee = handshake(keys, auth.ClusterKeys(b"secret"))
    assert at_caller == at_callee and len(at_caller) == 32
    assert at_caller != keys.links[0]


@pytest.mark.parametrize(
    ("caller", "callee"),
    [
        (auth.ClusterKeys(b"new", b"old"), auth.ClusterKeys(b"old")),
        (auth.ClusterKeys(b"old"), auth.ClusterKeys(b"new", b"old")),
        (auth.ClusterKeys(b"new", b"old"), auth.ClusterKeys(b"new", b"old")),
    ],
)
def test_a_rotation_works_in_any_order(caller: auth.ClusterKeys, callee: auth.ClusterKeys) -> None:
    at_caller, at_callee = handshake(caller, callee)
    assert at_caller == at_callee


def test_wrong_secret_and_tampered_hello_are_refused() -> None:
    keys = auth.ClusterKeys(b"secret")
    with pytest.raises(PeerRefused, match="HOLDFAST_CLUSTER_SECRET") as refused:
        handshake(keys, auth.ClusterKeys(b"other"))
    assert refused.value.reason == WRONG_SECRET
    for tampered in ({"incarnation": 9}, {"node": "c"}, {"lane": "bulk"}, {"nonce": b"x" * 16}):
        with pytest.raises(PeerRefused):
            handshake(keys, keys, **tampered)


def test_proof_cannot_be_replayed_in_another_handshake() -> None:
    keys = auth.ClusterKeys(b"secret")
    hello = pb.Hello(protocol=1, node="a", target="b", lane="fast", nonce=b"n" * 16)
    first = pb.Challenge(node="b", nonce=b"1" * 16, session=b"s" * 16)
    first.proofs.extend(auth.build_callee_proofs(keys, hello, first))
    proof, _ = auth.answer_challenge(keys, hello, first)
    second = pb.Challenge(node="b", nonce=b"2" * 16, session=b"s" * 16)
    with pytest.raises(PeerRefused):
        auth.verify_caller(keys, hello, second, proof)
    # Nor does the callee's own proof serve as the caller's.
    with pytest.raises(PeerRefused):
        auth.verify_caller(keys, hello, first, first.proofs[0])


@pytest.mark.parametrize("size", [0, 1, auth.SEALED_BYTES, auth.SEALED_BYTES + 1, 1 << 20])
def test_sealed_messages_open_in_order(size: int) -> None:
    sender, receiver = (
        auth.MessageAuthenticator(KEY, auth.TO_CALLEE),
        auth.MessageAuthenticator(KEY, auth.TO_CALLEE),
    )
    for number in range(3):
        body = bytes([number]) * size
        assert receiver.verify(sender.sign(body)) == body


def test_replayed_dropped_modified_truncated_and_reflected_messages_are_refused() -> None:
    sender = auth.MessageAuthenticator(KEY, auth.TO_CALLEE)
    first, second = sender.sign(b"first" * 10), sender.sign(b"second" * 10)

    def receiver(direction: bytes = auth.TO_CALLEE) -> auth.MessageAuthenticator:
        return auth.MessageAuthenticator(KEY, direction)

    after_first = receiver()
    after_first.verify(first)
    changed = bytearray(first)
    changed[40] ^= 1
    for opener, message in (
        (after_first, first),
        (receiver(), second),
        (receiver(), bytes(changed)),
        (receiver(), first[:-1]),
        (receiver(), first + b"x"),
        (receiver(), b""),
        (receiver(auth.TO_CALLER), first),
        (auth.MessageAuthenticator(b"another key", auth.TO_CALLEE), first),
    ):
        with pytest.raises(PeerRefused) as refused:
            opener.verify(message)
        assert refused.value.reason == BAD_MESSAGE


def opening(seal: auth.StreamHeaderAuthenticator, header: bytes = b"h") -> pb.Opening:
    made = pb.Opening(session=b"s" * 16, bound_ms=5, request_id="r", header=header)
    seal.sign(made)
    return made


def test_openings_come_in_any_order_but_each_once() -> None:
    sender, receiver = auth.StreamHeaderAuthenticator(KEY), auth.StreamHeaderAuthenticator(KEY)
    openings = [opening(sender) for _ in range(10)]
    for each in reversed(openings):
        receiver.verify(each)
    for each in openings:
        with pytest.raises(PeerRefused, match="replayed"):
            receiver.verify(each)
    forged = opening(sender)
    forged.header = b"other"
    with pytest.raises(PeerRefused, match="MAC"):
        receiver.verify(forged)


def test_replay_window_is_limited() -> None:
    sender, receiver = auth.StreamHeaderAuthenticator(KEY), auth.StreamHeaderAuthenticator(KEY)
    first = opening(sender)
    receiver.verify(first)
    for _ in range(3 * auth.OPENINGS_KEPT):
        receiver.verify(opening(sender))
    assert count_retained(receiver) <= auth.OPENINGS_KEPT
    with pytest.raises(PeerRefused):
        receiver.verify(first)


def test_older_incarnation_is_refused() -> None:
    incarnations = auth.IncarnationTable()
    assert incarnations.highest_seen("a") == 0
    assert (
        incarnations.record_if_current("a", 5)
        and incarnations.record_if_current("a", 5)
        and incarnations.record_if_current("a", 7)
    )
    assert not incarnations.record_if_current("a", 6)
    assert incarnations.highest_seen("a") == 7 and incarnations.record_if_current("b", 1)


# ---- errors over the wire -------------------------------------------------------------------------------------
def test_every_error_class_survives_the_wire() -> None:
    for cls in vars(errors).values():
        if not (isinstance(cls, type) and issubclass(cls, errors.HoldfastError)):
            continue
        if cls in (errors.LatestIsDeleteMarker, errors.IsDeleteMarker):
            continue  # see the next test
        made = (
            cls("NoSuchTagSet", "text")
            if cls in (errors.DriveFailed, errors.CodedError)
            else cls(("text",) if cls is errors.InvalidConfig else "text")
        )
        back = decode_error("peer:1", *encode_error(made))
        known = issubclass(cls, errors.Unavailable | errors.ClientError)
        assert type(back) is (cls if known else TargetFailed), cls
        assert "text" in str(back) and back.answered  # type: ignore[attr-defined]
        if isinstance(back, errors.ClientError):
            assert back.code == made.code  # type: ignore[attr-defined]


def test_version_errors_arrive_as_their_base_class() -> None:
    deleted = decode_error("peer:1", *encode_error(errors.LatestIsDeleteMarker("key", "v1")))
    marker = decode_error("peer:1", *encode_error(errors.IsDeleteMarker("v1")))
    assert (type(deleted), type(marker)) == (errors.NoSuchKey, errors.ClientError)


def test_unexpected_error_reveals_only_its_class() -> None:
    name, detail = encode_error(KeyError("a secret"))
    assert (name, detail) == ("TargetFailed", "internal error (KeyError)")
    assert type(decode_error("p", "NoSuchClass", "x")) is TargetFailed
    assert type(decode_error("p", "__doc__", "x")) is TargetFailed
