"""RPC handlers that give peers access to this node's drives and lock server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from locks.messages import encode as encode_lock
from node.cluster.lock_server import LockServer, decode_request
from node.drives.gate import DriveGate
from node.peer_api.inbound import PeerContext
from node.quorum import messages
from node.quorum.local_member import LocalMember
from node.runtime.arena import Arena
from node.runtime.interfaces import Clock
from node.shards import streams as shards
from node.shards.receiver import ShardReceiver


class StorageHandlers:
    """Serves peers' requests to prepare and commit writes, run drive operations, take locks and transfer shards."""

    def __init__(
        self, member: LocalMember, locks: LockServer, gate: DriveGate, arena: Arena, clock: Clock
    ) -> None:
        self._member = member
        self._locks = locks
        self._gate = gate
        self._arena = arena
        self._clock = clock

    def prepare(self, context: PeerContext, payload: bytes) -> asyncio.Future[bytes]:
        ask = messages.decode_prepare(payload)
        return self._member.prepare(ask, deadline=context.deadline)

    def commit(self, context: PeerContext, payload: bytes) -> asyncio.Future[bytes]:
        ask = messages.decode_commit(payload)
        return self._member.commit(ask, deadline=context.deadline)

    def finish(self, context: PeerContext, payload: bytes) -> bytes:
        self._member.finish(messages.decode_finish(payload), deadline=context.deadline)
        return b""

    def run_ops(self, context: PeerContext, payload: bytes) -> asyncio.Future[bytes]:
        ask = messages.decode_drive_ops(payload)
        return self._member.run_ops(ask.items, _replies, deadline=context.deadline)

    async def lock(self, _context: PeerContext, payload: bytes) -> bytes:
        return encode_lock(await self._locks.ask(decode_request(payload)))

    async def upload(
        self, _context: PeerContext, header: bytes, data: AsyncIterator[bytes]
    ) -> bytes:
        """Receives this node's shards of every stripe. The reply shows which drives stored a durable file."""
        receiver = ShardReceiver(
            messages.decode_shard_write(header), self._gate, self._arena, self._clock
        )
        try:
            await receiver.open()
            async for message in data:
                await receiver.send(message)
            return _replies(await receiver.finish())
        except BaseException:
            receiver.abort()
            raise

    def download(self, _context: PeerContext, header: bytes) -> AsyncIterator[bytes | memoryview]:
        return shards.serve_download(self._gate, self._arena, self._clock, header)


def _replies(answers: tuple[bytes, ...]) -> bytes:
    return messages.encode(messages.Replies(answers))
