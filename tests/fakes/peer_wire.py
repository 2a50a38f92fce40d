"""Builds the bytes that a caller sends to a data port or to the gRPC port, for tests that need invalid ones."""

import struct

from node.cluster.rpc.wire.holdfast import peer_pb2 as pb


def frame(kind, data=b"", length=None):
    return struct.pack(">BI", kind, len(data) if length is None else length) + data


def http2_frame(kind, stream, data=b"", flags=0):
    return len(data).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + data


# The preface, empty settings, and the acknowledgement of the server's.
HTTP2_START = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + http2_frame(4, 0) + http2_frame(4, 0, flags=1)


def grpc_call(number, method, message=b"", length=None, encoding="identity"):
    """Returns a connection's call `number` (from 0) and its first message, which claims to have `length` bytes."""
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": f"/holdfast.v1.Peer/{method}",
        ":authority": "node",
        "content-type": "application/grpc",
        "te": "trailers",
        "grpc-encoding": encoding,
    }
    block = "".join(f"\0{chr(len(k))}{k}{chr(len(v))}{v}" for k, v in headers.items()).encode()
    stream, body = 2 * number + 1, frame(encoding != "identity", message, length)
    pieces = (http2_frame(0, stream, body[at : at + 16384]) for at in range(0, len(body), 16384))
    return http2_frame(1, stream, block, flags=4) + b"".join(pieces)


def hello(node, target, incarnation, proofs=()):
    """Returns a Hello. Without `proofs`, it is that of a node before version 0.3.0."""
    return pb.Hello(
        protocol=1, node=node, target=target, incarnation=incarnation, lane="fast", nonce=bytes(16), proofs=proofs,
        reads_piece_checksums=True,
    )  # fmt: skip
