"""Cuts a direct TCP transfer at each byte and checks that a partial transfer never counts as complete.

tests/crash covers how drives and coordinators handle a broken transfer.
"""

from __future__ import annotations

import itertools

import pytest

from node.base.errors import TargetFailed
from node.cluster.rpc.transport import tcp_streams
from tests.contract.wire_harness import (
    ListeningPeer,
    deadline_in,
    open_client,
    serve_peer,
    use_direct_streams,
)

MESSAGES = [b"first", b"second"]


class CutPipe(tcp_streams.FramedConnection):
    """Receives one byte at a time. Both ends share the budget `left`; the end that exceeds it aborts."""

    left: int | None = None

    def get_buffer(self, sizehint):
        return super().get_buffer(sizehint)[: None if CutPipe.left is None else 1]

    def buffer_updated(self, nbytes):
        if CutPipe.left == 0:
            CutPipe.left = None
            self.abort()
            return
        if CutPipe.left is not None:
            CutPipe.left -= nbytes
        super().buffer_updated(nbytes)


class AcceptedCutPipe(CutPipe, tcp_streams.AcceptedConnection):
    pass


async def upload(peers, name):
    transfer = await peers.open_upload(name, b"", deadline=deadline_in(30))
    for message in MESSAGES:
        await transfer.send(message)
    return (await transfer.finish()).split()


async def download(peers, name):
    return [message async for message in peers.open_download(name, b"", deadline=deadline_in(30))]


@pytest.mark.parametrize("transfer", [upload, download])
async def test_cut_transfer_is_never_truncated_and_the_next_succeeds(transfer, monkeypatch):
    monkeypatch.setattr(tcp_streams, "FramedConnection", CutPipe)
    monkeypatch.setattr(tcp_streams, "AcceptedConnection", AcceptedCutPipe)
    monkeypatch.setattr(CutPipe, "left", None)
    stored = []

    async def take(_context, _header, data):
        stored.append([message async for message in data])
        return b" ".join(stored[-1])

    async def give(_context, _header):
        for message in MESSAGES:
            yield message

    callee = ListeningPeer(upload=take, download=give)
    async with serve_peer(callee), open_client(callee.name) as peers:
        await use_direct_streams(peers, callee)
        for cut_at in itertools.count():
            assert await transfer(peers, callee.name) == MESSAGES
            CutPipe.left = cut_at
            try:
                assert await transfer(peers, callee.name) == MESSAGES
            except TargetFailed:
                assert CutPipe.left is None, "it failed before it was cut"
            else:
                break
    assert cut_at > 80, "the opening, the messages and both ends"
    assert all(messages == MESSAGES for messages in stored)
