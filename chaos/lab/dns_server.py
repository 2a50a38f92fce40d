"""A DNS server for the laboratory's hosts. Usage: dns_server.py ADDRESS ZONE_FILE

It reads the file, which chaos.lab.dns writes, for each query. It runs without site packages and forwards nothing.
"""

from __future__ import annotations

import contextlib
import json
import socket
import struct
import sys
import threading
from pathlib import Path

_HEADER_BYTES = 12
_TYPE_A = b"\0\1"
_NO_ERROR, _NO_SUCH_NAME = 0x8580, 0x8583  # the flags of an authoritative response


def parse_question(query: bytes) -> tuple[str, bytes]:
    """Returns the name, and the question as it was sent."""
    labels, at = [], _HEADER_BYTES
    while size := query[at]:
        labels.append(query[at + 1 : at + 1 + size].decode("latin-1").lower())
        at += 1 + size
    return ".".join(labels), query[_HEADER_BYTES : at + 5]


def build_response(query_id: bytes, question: bytes, address: str | None) -> bytes:
    record = b""
    if address and question[-4:-2] == _TYPE_A:
        # A pointer to the question's name, type A, class IN, the TTL and the length.
        record = struct.pack(">HHHIH", 0xC00C, 1, 1, 600, 4) + socket.inet_aton(address)
    flags = _NO_ERROR if address else _NO_SUCH_NAME
    return query_id + struct.pack(">5H", flags, 1, bool(record), 0, 0) + question + record


def serve(address: str, zone_file: Path) -> None:
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((address, 53))
    print("ready", flush=True)
    while True:
        query, client = server.recvfrom(512)
        zone = json.loads(zone_file.read_text())
        with contextlib.suppress(IndexError):  # a truncated query
            name, question = parse_question(query)
            if client[0] in zone["ignored_clients"] or name.split(".")[0] in zone["ignored_names"]:
                continue
            response = build_response(query[:2], question, zone["addresses"].get(name))
            delay_s = zone["delays_ms"].get(client[0], 0) / 1000
            threading.Timer(delay_s, server.sendto, (response, client)).start()


if __name__ == "__main__":
    serve(sys.argv[1], Path(sys.argv[2]))
