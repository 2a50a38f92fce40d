"""How gRPC's connections between nodes prove themselves, and how a listening one takes a renewed certificate.

Before each handshake gRPC asks a server whether there is something new. What it is given replaces what it has and
frees it, while another thread may be about to begin a handshake with that: the process dies of it ("Use-after-free bug
when simultaneous updates on SSL server handshaker", open in gRPC's own list). So it is told of a change once for each
renewal, and meanwhile a handshake of our own, begun and left standing, keeps what is replaced in memory.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import ssl
from collections.abc import AsyncIterator, Callable
from typing import Any

import grpc

from node.runtime.tls import CertificateBundle, Certificates

# grpc is partly untyped; these are the functions of it that are.
_client_credentials: Callable[..., Any] = grpc.ssl_channel_credentials
_server_credentials: Callable[..., Any] = grpc.dynamic_ssl_server_credentials

HANDSHAKE_TIMEOUT_S = (
    10.0  # for the first answer to a handshake of our own; gRPC gives up a standing one after 120 s
)
KEPT_S = 5.0  # from the moment of a change on; a thread needs what was replaced for microseconds
_HANDSHAKE = b"\x16"  # the first byte of TLS's answer, unless that is a refusal


def client_credentials(certificates: Certificates) -> Any:
    """What a client shows and asks for: certificates as they are now."""
    found = certificates.material
    return _client_credentials(found.ca, found.key, found.certificate)


def _configuration(found: CertificateBundle) -> Any:
    make: Callable[..., Any] = grpc.ssl_server_certificate_configuration
    return make([(found.key, found.certificate)], root_certificates=found.ca)


class ServerCredentials:
    """What a server shows to its clients, who are let in with a certificate of the same CA only."""

    def __init__(self, certificates: Certificates) -> None:
        self._certificates = certificates
        self._shown = certificates.material
        self._news: collections.deque[CertificateBundle] = collections.deque(maxlen=1)

    def credentials(self) -> Any:
        return _server_credentials(
            _configuration(self._shown), self._fetch, require_client_authentication=True
        )

    def _fetch(self) -> Any:
        """Called by gRPC's threads before each handshake. None: nothing has changed."""
        try:
            return _configuration(self._news.popleft())
        except IndexError:
            return None

    async def renew(self, host: str, port: int) -> None:
        """Makes the server at this address show the certificates as they are now. OSError: not yet, try again."""
        found = self._certificates.material
        if found is self._shown:
            return
        async with _half_open_handshake(host, port):
            self._news.append(found)
            with contextlib.suppress(OSError):
                async with _half_open_handshake(
                    host, port
                ):  # gRPC takes the news now at the latest
                    self._shown = found
            self._news.clear()
            await asyncio.sleep(KEPT_S)
        if found is not self._shown:
            raise ConnectionAbortedError(f"{host}:{port} did not answer a handshake")


@contextlib.asynccontextmanager
async def _half_open_handshake(host: str, port: int) -> AsyncIterator[None]:
    """Half of a handshake: when gRPC has answered, it holds all that the other half would need."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # nothing is told to it
    context.set_alpn_protocols(["h2"])
    answer, hello = ssl.MemoryBIO(), ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(answer, hello).do_handshake()
    async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
        reader, writer = await asyncio.open_connection(host, port)
    try:
        writer.write(hello.read())
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
            if await reader.read(1) != _HANDSHAKE:
                raise ConnectionAbortedError(f"{host}:{port} refused a handshake")
        yield
    finally:
        writer.close()
