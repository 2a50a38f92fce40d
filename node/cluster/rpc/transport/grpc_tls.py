"""Mutual TLS credentials for gRPC between nodes, including certificate renewal without a restart.

Before each handshake, gRPC asks the server for new credentials. It frees the old ones although another thread may
be about to use them, which crashes the process (gRPC's open issue "Use-after-free bug when simultaneous updates on
SSL server handshaker"). So each renewal is reported only once, while a half-open handshake keeps the old ones in
memory.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from typing import Any

import grpc

from node.runtime.network.tls import CertificateBundle, CertificateStore

# Typed aliases for untyped grpc functions.
_client_credentials: Callable[..., Any] = grpc.ssl_channel_credentials
_server_credentials: Callable[..., Any] = grpc.dynamic_ssl_server_credentials

HANDSHAKE_TIMEOUT_S = 10.0  # for the first response; gRPC drops a half-open handshake after 120 s
KEPT_S = 5.0  # how long the old credentials are kept; a thread needs microseconds
_HANDSHAKE = b"\x16"  # the first byte of a TLS response that is not an alert


def client_credentials(certificates: CertificateStore) -> Any:
    bundle = certificates.bundle
    return _client_credentials(bundle.ca, bundle.key, bundle.certificate)


def _build_certificate_config(bundle: CertificateBundle) -> Any:
    make: Callable[..., Any] = grpc.ssl_server_certificate_configuration
    return make([(bundle.key, bundle.certificate)], root_certificates=bundle.ca)


class ServerCredentials:
    """Renewable gRPC server credentials, which require a client certificate from the same CA."""

    def __init__(self, certificates: CertificateStore) -> None:
        self._certificates = certificates
        self._active = certificates.bundle
        self._renewed: collections.deque[CertificateBundle] = collections.deque(maxlen=1)

    def build_grpc_credentials(self) -> Any:
        return _server_credentials(
            _build_certificate_config(self._active),
            self._pop_renewed_config,
            require_client_authentication=True,
        )

    def _pop_renewed_config(self) -> Any:
        """Returns new credentials or None. gRPC's threads call this before each handshake."""
        try:
            return _build_certificate_config(self._renewed.popleft())
        except IndexError:
            return None

    async def activate_renewed_certificate(self, socket_path: str) -> None:
        """Makes the server on this socket use the current certificates. Raises OSError if it should be retried."""
        bundle = self._certificates.bundle
        if bundle is self._active:
            return
        async with _hold_tls_handshake_open(socket_path):
            self._renewed.append(bundle)
            with contextlib.suppress(OSError):
                # This makes gRPC fetch the new credentials.
                async with _hold_tls_handshake_open(socket_path):
                    self._active = bundle
            self._renewed.clear()
            await asyncio.sleep(KEPT_S)
        if bundle is not self._active:
            raise ConnectionAbortedError("the gRPC server did not respond to a handshake")


@contextlib.asynccontextmanager
async def _hold_tls_handshake_open(socket_path: str) -> AsyncIterator[None]:
    """Starts a TLS handshake and leaves it unfinished, so that gRPC holds a reference to its credentials."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # no data is sent
    context.set_alpn_protocols(["h2"])
    answer, hello = ssl.MemoryBIO(), ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(answer, hello).do_handshake()
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        connection.connect(socket_path)  # returns at once; uvloop rejects abstract names
        async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
            await loop.sock_sendall(connection, hello.read())
            if await loop.sock_recv(connection, 1) != _HANDSHAKE:
                raise ConnectionAbortedError("the gRPC server refused a handshake")
        yield
