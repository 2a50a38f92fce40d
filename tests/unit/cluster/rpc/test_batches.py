"""A batch in parts must be the message that Protobuf encodes, with the MAC of the whole."""

import random

import pytest

from node.cluster.rpc.auth import SEALED_BYTES, MessageAuthenticator
from node.cluster.rpc.batches import drain_with_payload
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb


@pytest.mark.parametrize(("kind", "field"), [(pb.Call, "calls"), (pb.Reply, "replies")])
def test_parts_decode_to_the_same_batch_in_the_same_order(kind, field):
    chance = random.Random(1)
    sender, receiver = (MessageAuthenticator(b"key", b"out") for _ in range(2))
    for _ in range(60):
        batch, expected, parts = pb.Batch(), pb.Batch(), []
        for number in range(chance.randrange(5)):
            edge = chance.choice([8, 1 << 7, 1 << 14, SEALED_BYTES, 1 << 21])
            payload = chance.randbytes(1) * (edge + chance.randint(-8, 1))
            getattr(expected, field).add(id=number, payload=payload)
            if chance.random() < 0.5:
                getattr(batch, field).add(id=number, payload=payload)
            else:
                parts += drain_with_payload(batch, kind(id=number), payload)
        message = sender.sign(*parts, batch.SerializeToString())
        assert pb.Batch.FromString(receiver.verify(message)) == expected
