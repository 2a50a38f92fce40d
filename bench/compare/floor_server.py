"""Estimates the least CPU time of the design on one drive: python -m bench.compare.floor_server ADDRESS PORT

An event loop hashes the data, and a second process reads and writes it through shared memory, with Holdfast's three
syncs for each batch. There is no authentication, catalog, lock or timeout, and only the benchmark's requests work.
"""

from __future__ import annotations

import asyncio
import hashlib
import mmap
import os
import re
import socket
import struct
import sys
from typing import cast

import uvloop
from xxhash import xxh3_128_digest

PIECE_BYTES, BUFFER_BYTES, BUFFERS = 1 << 20, 65 << 20, 64
CALL = struct.Struct("?QQQ")  # is a write; offset in memory; offset in the file; length
ROW = bytes(512)
CONTENT_LENGTH = re.compile(rb"(?i)content-length: (\d+)")
RESPONSE = b'HTTP/1.1 200 OK\r\nETag: "%b"\r\nContent-Length: %d\r\n\r\n'


def serve_drive(channel: socket.socket, memory: memoryview) -> None:
    data, log = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ("data", "log"))
    journal = os.open("journal", os.O_RDWR | os.O_CREAT | os.O_DSYNC)
    while batch := channel.recv(BUFFERS * CALL.size):
        calls = list(CALL.iter_unpack(batch))
        for is_write, at, offset, length in calls:
            (os.pwritev if is_write else os.preadv)(data, [memory[at : at + length]], offset)
        if any(call[0] for call in calls):
            os.fdatasync(data)
            os.write(log, ROW)
            os.fdatasync(log)
            os.pwrite(journal, ROW, 0)
        channel.sendall(bytes(call[1] // BUFFER_BYTES for call in calls))


class Drive(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self, memory: mmap.mmap) -> None:
        self.memory, self.view = memory, memoryview(memory)
        self.clients: dict[int, Client] = {}  # by buffer
        self.objects: dict[bytes, tuple[int, int, bytes]] = {}  # offset, size and ETag
        self.size = 0

    def data_received(self, data: bytes) -> None:
        for buffer in data:
            self.clients[buffer].on_drive_reply()


class Client(asyncio.BufferedProtocol):
    def __init__(self, drive: Drive) -> None:
        self.drive, self.buffer = drive, min(set(range(BUFFERS)) - drive.clients.keys())
        drive.clients[self.buffer] = self
        self.start = self.filled = self.buffer * BUFFER_BYTES
        self.head, self.offset, self.left = b"", 0, 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(0)

    def connection_lost(self, exc: Exception | None) -> None:
        del self.drive.clients[self.buffer]

    def get_buffer(self, sizehint: int) -> memoryview:
        return self.drive.view[self.filled : self.start + BUFFER_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        drive = self.drive
        self.filled += nbytes
        if (end := drive.memory.find(b"\r\n\r\n", self.start, self.filled)) < 0:
            return
        head, body = drive.memory[self.start : end], drive.view[end + 4 : self.filled]
        if (length := CONTENT_LENGTH.search(head)) and len(body) < int(length[1]):
            return
        method, target, _ = head.split(b" ", 2)
        key, self.filled = target.partition(b"?")[0], self.start
        if method == b"GET":
            self.offset, self.left, etag = drive.objects[key]
            self.head = RESPONSE % (etag, self.left)
            self.resume_writing()
            return
        etag = hashlib.md5(body, usedforsecurity=False).hexdigest().encode()
        xxh3_128_digest(body)
        drive.objects[key], self.head = (drive.size, len(body), etag), RESPONSE % (etag, 0)
        drive.transport.write(CALL.pack(True, end + 4, drive.size, len(body)))
        drive.size += len(body)

    def resume_writing(self) -> None:
        if length := min(self.left, PIECE_BYTES):
            self.drive.transport.write(CALL.pack(False, self.start, self.offset, length))

    def on_drive_reply(self) -> None:
        piece = self.drive.view[self.start : self.start + min(self.left, PIECE_BYTES)]
        xxh3_128_digest(piece)
        self.transport.writelines((self.head, piece))
        self.head, self.offset, self.left = b"", self.offset + len(piece), self.left - len(piece)
        if not self.transport.get_write_buffer_size():
            self.resume_writing()


async def serve_clients(channel: socket.socket, drive: Drive) -> None:
    loop = asyncio.get_running_loop()
    drive.transport, _ = await loop.create_unix_connection(lambda: drive, sock=channel)
    server = await loop.create_server(lambda: Client(drive), sys.argv[1], int(sys.argv[2]))
    await server.serve_forever()


def main() -> None:
    memory, (ours, theirs) = mmap.mmap(-1, BUFFERS * BUFFER_BYTES), socket.socketpair()
    if os.fork():
        uvloop.run(serve_clients(ours, Drive(memory)))
    else:
        ours.close()
        serve_drive(theirs, memoryview(memory))


if __name__ == "__main__":
    main()
