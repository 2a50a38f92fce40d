"""Tests `MessageReader`, which reassembles the messages between a node and a drive process."""

import random

import pytest

from node.base.limits import DRIVE_MESSAGE_BYTES, MIB
from node.storage_engine.message_reader import HEAD, FramingError, MessageReader


class FragmentingSocket:
    """A socket that returns `data` in chunks of random size and sometimes would block."""

    def __init__(self, data, rng):
        self.left, self.rng = memoryview(data), rng

    def recv_into(self, buffer, most):
        assert len(buffer) >= most
        if self.rng.random() < 0.2:
            raise BlockingIOError
        count = min(len(self.left), self.rng.choice([1, 3, 9, 1000, most, most]))
        buffer[:count], self.left = self.left[:count], self.left[count:]
        return count


def received(data, rng):
    reader, found = MessageReader(FragmentingSocket(data, rng), least_bytes=2), []
    while True:
        try:
            found += [(call, bytes(body)) for call, body in reader.receive()]
        except BlockingIOError:
            continue
        except EOFError:
            return found


@pytest.mark.parametrize("seed", range(5))
def test_messages_arrive_intact_and_in_order(seed):
    rng = random.Random(seed)
    sizes = [DRIVE_MESSAGE_BYTES - 4, *rng.choices([2, 5, 700, 131_100, 300_000, MIB], k=40)]
    rng.shuffle(sizes)
    messages = list(enumerate(map(rng.randbytes, sizes)))
    data = b"".join(HEAD.pack(4 + len(body), call) + body for call, body in messages)
    assert received(data, rng) == messages
    assert received(data[:-1], rng) == messages[:-1]


@pytest.mark.parametrize("length", [0, 5, DRIVE_MESSAGE_BYTES + 1])
def test_invalid_length_is_rejected_before_the_body_arrives(length):
    with pytest.raises(FramingError):
        received(HEAD.pack(length, 1), random.Random(0))
