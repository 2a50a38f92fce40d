"""Frames on a data port, and HTTP/2 frames on the peer port.

The first two bytes select the size of a read and the number of frames after which the caller is authenticated.
"""

import asyncio
import contextlib
import types

from node.base.errors import TargetFailed
from node.base.limits import PEER_MAX_MESSAGE_BYTES
from node.cluster.rpc.transport.grpc_relay import Allowance
from node.cluster.rpc.transport.tcp_frames import (
    UNAUTHENTICATED_BYTES,
    UNAUTHENTICATED_FRAMES,
    AcceptedConnection,
)
from tests.fakes.peer_wire import HTTP2_START, frame, grpc_call
from tests.sim.loop import run

UPLOAD = frame(3, b"upload") + frame(0, b"opening") + frame(0, bytes(20_000)) + frame(0) + frame(1)
LARGEST = frame(0, bytes(UNAUTHENTICATED_BYTES - 5))
SEEDS = [
    *(bytes([step, frames]) + UPLOAD for step in (9, 255) for frames in (0, 2, 3)),
    b"\xff\x02" + LARGEST * 3,
    b"\x00\xff" + frame(0) * 20,
    b"\x01\x00" + HTTP2_START + grpc_call(0, "beat") + grpc_call(1, "frames"),
]
FINDINGS = {}


class Transport:
    """Delivers `data` in reads of at most `step` bytes while it is not paused, and then closes."""

    def __init__(self, pipe, data, step):
        self.pipe, self.data, self.step = pipe, data, step
        self.reading = asyncio.Event()
        self.pause_reading, self.resume_reading = self.reading.clear, self.reading.set
        self.is_authenticated = False
        self.reading.set()

    def get_extra_info(self, _name):
        return types.SimpleNamespace(setsockopt=lambda *_: None)

    def set_write_buffer_limits(self, **_limits):
        pass

    def abort(self):
        self.data = b""
        self.reading.set()

    async def deliver(self):
        while await self.reading.wait() and self.data:
            room = self.pipe.get_buffer(-1)
            assert room and (self.is_authenticated or len(room) <= UNAUTHENTICATED_BYTES)
            size = min(self.step, len(room), len(self.data))
            room[:size], self.data = self.data[:size], self.data[size:]
            self.pipe.buffer_updated(size)
            if size % 2:  # an event loop may read several times in a row
                await asyncio.sleep(0)
        await asyncio.sleep(0)
        self.pipe.connection_lost(None)


async def receive(data, step, unauthenticated):
    pipe, frames = AcceptedConnection(lambda: None), []
    transport = Transport(pipe, data, step)
    pipe.connection_made(transport)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(transport.deliver())
        with contextlib.suppress(TargetFailed):
            while True:
                if len(frames) == unauthenticated:
                    transport.is_authenticated = True
                    pipe.mark_authenticated()
                frames.append(frame(*await pipe.receive()))
    return frames


def split(data, unauthenticated):
    frames = []
    while len(data) >= 5:
        size, limit = 5 + int.from_bytes(data[1:5], "big"), 5 + PEER_MAX_MESSAGE_BYTES
        if len(frames) < unauthenticated:
            limit = UNAUTHENTICATED_BYTES if len(frames) < UNAUTHENTICATED_FRAMES else 0
        if data[0] > 3 or size > limit:
            return frames, True
        if size > len(data):
            break
        frames.append(data[:size])
        data = data[size:]
    return frames, False


def check(data):
    if len(data) < 2:
        return
    step, unauthenticated, body = data[0] ** 2 + 1 + len(data) // 200, data[1], data[2:]
    received, _ = run(receive(body, step, unauthenticated))
    expected, is_invalid = split(body, unauthenticated)
    if is_invalid:  # frames that were read ahead may be lost with the connection
        expected = expected[: max(len(received), unauthenticated)]
    assert received == expected
    whole, pieces = Allowance(counts_calls=True), Allowance(counts_calls=True)
    whole.spend(body)
    for at in range(0, len(body), step):
        pieces.spend(body[at : at + step])
    assert (whole.calls_left, whole.bytes_left) == (pieces.calls_left, pieces.bytes_left)
