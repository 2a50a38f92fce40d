"""RPC handlers that give peers access to this node's drives and lock server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from locks.messages import encode as encode_lock
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.quorum import messages
from node.cluster.quorum.local_member import LocalSetMember
from node.cluster.rpc.server import CallContext
from node.cluster.shards import download_streams as shards
from node.cluster.shards.upload_receiver import ShardReceiver
from node.cluster.state.lock_server import LockServer, decode_lock_request
from node.runtime.interfaces import Clock
from node.runtime.system.arena import Arena


class StorageHandlers:
    """Serves peers' requests to prepare and commit writes, run drive operations, take locks and transfer shards."""

    def __init__(
        self,
        member: LocalSetMember,
        locks: LockServer,
        dispatcher: DriveDispatcher,
        arena: Arena,
        clock: Clock,
    ) -> None:
        self._member = member
        self._locks = locks
        self._dispatcher = dispatcher
        self._arena = arena
        self._clock = clock

    def handle_prepare(self, context: CallContext, payload: bytes) -> asyncio.Future[bytes]:
        request = messages.decode_prepare(payload)
        return self._member.handle_prepare(request, deadline=context.deadline)

    def handle_commit(self, context: CallContext, payload: bytes) -> asyncio.Future[bytes]:
        request = messages.decode_commit(payload)
        return self._member.handle_commit(request, deadline=context.deadline)

    def handle_write_outcome(self, context: CallContext, payload: bytes) -> bytes:
        self._member.handle_commit_notification(
            messages.decode_finish(payload), deadline=context.deadline
        )
        return b""

    def handle_drive_ops(self, context: CallContext, payload: bytes) -> asyncio.Future[bytes]:
        request = messages.decode_drive_ops(payload)
        return self._member.run_drive_ops(
            request.items, _encode_replies, request.stamp, deadline=context.deadline
        )

    async def handle_lock_request(self, _context: CallContext, payload: bytes) -> bytes:
        return encode_lock(await self._locks.handle_request(decode_lock_request(payload)))

    async def handle_shard_upload(
        self, _context: CallContext, header: bytes, data: AsyncIterator[bytes]
    ) -> bytes:
        """Receives this node's shards of every stripe. The reply shows which drives stored a durable file."""
        receiver = ShardReceiver(
            messages.decode_shard_write(header), self._dispatcher, self._arena, self._clock
        )
        try:
            await receiver.open()
            async for message in data:
                await receiver.send(message)
            return _encode_replies(await receiver.finish())
        except BaseException:
            receiver.abort()
            raise

    def handle_shard_download(
        self, _context: CallContext, header: bytes
    ) -> AsyncIterator[bytes | memoryview]:
        return shards.serve_download(self._dispatcher, self._arena, self._clock, header)


def _encode_replies(replies: tuple[bytes, ...]) -> bytes:
    return messages.encode(messages.Replies(replies))
