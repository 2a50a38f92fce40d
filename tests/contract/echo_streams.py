"""Both ends of a byte stream that echoes its messages."""

from __future__ import annotations

from node.cluster.rpc.transport.grpc_transport import GrpcConnection, GrpcServerStream
from node.cluster.rpc.transport.tcp_streams import InboundTcpStream, TcpDataConnection


async def echo(_kind: str, stream: GrpcServerStream | InboundTcpStream) -> None:
    stream.mark_authenticated()
    while message := await stream.receive():
        await stream.send(message)


async def exchange(connection: GrpcConnection | TcpDataConnection, message: bytes) -> bytes | None:
    stream = connection.open("upload")
    await stream.send(message)
    answer = await stream.receive()
    await stream.send(b"")
    await stream.half_close()
    assert await stream.receive() is None
    return answer
