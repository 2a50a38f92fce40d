"""One connection to an LDAP server, with one request at a time. sansldap encodes and decodes the messages."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import AsyncIterator, Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

import sansldap
from sansldap import LDAPResultCode

from node.runtime.ldap.interface import LdapUnavailable
from node.runtime.network.event_loop import connect_to_any
from node.runtime.network.http_client import describe_connection_failure
from node.runtime.network.name_resolver import RESOLVER

OPERATION_S = 5.0  # for a bind, or for all pages of a search
MAX_MESSAGE_BYTES = 64 * 1024  # an entry has only the few attributes that a search names
# Anyone on the network can forge the response to StartTLS, and sansldap needs quadratic time for a long integer.
_MAX_START_TLS_BYTES = 2048
PAGE_ENTRIES = 250
_SEQUENCE = 0x30
_MALFORMED = "sent a malformed response; check that this port serves LDAP"
_TLS_CODES = (LDAPResultCode.STRONG_AUTH_REQUIRED, LDAPResultCode.CONFIDENTIALITY_REQUIRED)


class Result(NamedTuple):
    code: int
    text: str  # for the operator
    controls: Sequence[sansldap.LDAPControl]
    entries: Sequence[sansldap.SearchResultEntry] = ()


class _Receiver(asyncio.Protocol):
    def __init__(self) -> None:
        self.reader = asyncio.StreamReader()

    def data_received(self, data: bytes) -> None:
        self.reader.feed_data(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.reader.feed_eof()


class LdapConnection:
    """Methods raise LdapUnavailable. After that or a cancellation, the connection is closed."""

    def __init__(self, url: str) -> None:
        self.has_failed = False
        self._url = url
        self._codec = sansldap.LDAPClient()
        self._receiver = _Receiver()
        self._transports: list[asyncio.Transport] = []  # TCP, then TLS
        self._advice = ""  # the likely cause if the server now hangs or disconnects

    async def open(self, tls: ssl.SSLContext | None, rotation: int) -> None:
        """The caller sets the timeout. `rotation` selects the first of the host's addresses to try."""
        url = urlsplit(self._url)
        host, is_ldaps = url.hostname or "", url.scheme == "ldaps"
        addresses = await RESOLVER.resolve(host)
        first = rotation % len(addresses)
        addresses = addresses[first:] + addresses[:first]
        port = url.port or (636 if is_ldaps else 389)
        transport, _ = await connect_to_any(lambda: self._receiver, host, addresses, port)
        self._use(transport)
        self._advice = "; if this port uses TLS from the start, use ldaps://"
        if tls is None:
            return
        if is_ldaps:
            self._advice = "; if this port does not use TLS from the start, use ldap://"
        else:
            await self._request_tls()
            self._advice = "; check the server's TLS settings"
        if transport.is_closing():
            raise ConnectionResetError
        self._receiver = _Receiver()  # drops what arrived before the handshake
        loop = asyncio.get_running_loop()
        secured = await loop.start_tls(transport, self._receiver, tls, server_hostname=host)
        if secured is None:
            raise ConnectionResetError
        self._use(secured)
        self._advice = ""

    def close(self) -> None:
        while self._transports:
            self._transports.pop().abort()

    def fail(self, reason: str) -> LdapUnavailable:
        """Closes the connection, and returns the error to raise."""
        self.has_failed = True
        self.close()
        return LdapUnavailable(f"the LDAP server {self._url} {reason}")

    @contextlib.asynccontextmanager
    async def limit(self, seconds: float) -> AsyncIterator[None]:
        """Sets a timeout, and turns network errors into LdapUnavailable."""
        try:
            async with asyncio.timeout(seconds):
                yield
        except (OSError, EOFError) as error:
            raise self.fail(self._describe(error, seconds)) from None
        except BaseException:
            self.close()  # a response may be on its way
            raise

    async def bind(
        self, dn: str, password: str, controls: Sequence[sansldap.LDAPControl] = ()
    ) -> Result:
        async with self._operation():
            self._codec.bind_simple(dn, password, list(controls))
            self._send()
            # Without the server's text, which could quote the password.
            return self._build_result(await self._receive(sansldap.BindResponse), quotes=False)

    async def search(
        self,
        base: str,
        query: sansldap.LDAPFilter | None,
        attributes: Sequence[str] = (),
        max_entries: int = 1,
        *,
        is_subtree: bool = True,
    ) -> Result:
        """Searches the subtree, or else `base` itself. Skips references to other servers."""
        entries: list[sansldap.SearchResultEntry] = []
        cookie = b""
        async with self._operation():
            while True:
                page = sansldap.PagedResultControl(False, PAGE_ENTRIES, cookie)
                self._codec.search_request(
                    base,
                    sansldap.SearchScope.SUBTREE if is_subtree else sansldap.SearchScope.BASE,
                    size_limit=max_entries,
                    filter=query,
                    attributes=list(attributes) or ["1.1"],  # which means none
                    controls=[page] if max_entries > PAGE_ENTRIES else [],
                )
                self._send()
                result = await self._receive_page(entries, max_entries)
                pages = [c for c in result.controls if isinstance(c, sansldap.PagedResultControl)]
                cookie = pages[0].cookie if pages else b""
                if result.code or not cookie or len(entries) >= max_entries:
                    return result._replace(entries=entries)

    def _operation(self) -> contextlib.AbstractAsyncContextManager[None]:
        if not self._transports:
            raise LdapUnavailable(f"the connection to the LDAP server {self._url} is closed")
        return self.limit(OPERATION_S)

    def _use(self, transport: asyncio.Transport) -> None:
        self._transports.append(transport)
        self._receiver.reader.set_transport(transport)  # so that a full buffer pauses it

    async def _request_tls(self) -> None:
        self._codec.extended_request(sansldap.ExtendedOperations.LDAP_START_TLS.value)
        self._send()
        response = await self._receive(sansldap.ExtendedResponse, _MAX_START_TLS_BYTES)
        result = self._build_result(response)
        if result.code:
            raise self.fail(
                f"refuses StartTLS ({result.text}); give it a certificate, use ldaps://, "
                "or set plaintext to send passwords unencrypted"
            )

    def _send(self) -> None:
        if self._transports[-1].is_closing():
            raise ConnectionResetError
        self._transports[-1].write(self._codec.data_to_send())

    async def _receive_page(
        self, entries: list[sansldap.SearchResultEntry], max_entries: int
    ) -> Result:
        while True:
            message = await self._receive(sansldap.LDAPMessage)
            if isinstance(message, sansldap.SearchResultDone):
                return self._build_result(message)
            if not isinstance(message, sansldap.SearchResultEntry | sansldap.SearchResultReference):
                raise self.fail(_MALFORMED)
            if isinstance(message, sansldap.SearchResultEntry) and len(entries) < max_entries:
                entries.append(message)
            await asyncio.sleep(0)  # reading buffered messages never yields

    async def _receive[M: sansldap.LDAPMessage](
        self, kind: type[M], max_bytes: int = MAX_MESSAGE_BYTES
    ) -> M:
        data = await self._read_message(max_bytes)
        try:
            # sansldap silently drops a message that is truncated inside, so it gets one at a time.
            (message,) = self._codec.receive(data)
        except Exception as error:  # bad input causes more than its ProtocolError
            if isinstance(getattr(error, "request", None), sansldap.ExtendedResponse):
                raise ConnectionResetError from None  # a notice of disconnection
            raise self.fail(_MALFORMED) from None
        if not isinstance(message, kind):
            raise self.fail(_MALFORMED)
        self._advice = ""
        return message

    async def _read_message(self, max_bytes: int) -> bytes:
        reader = self._receiver.reader
        head = await reader.readexactly(2)
        length = head[1]
        if head[0] != _SEQUENCE or length > 0x88:
            raise self.fail(_MALFORMED + self._advice)
        if length >= 0x80:
            head += await reader.readexactly(length - 0x80)
            length = int.from_bytes(head[2:])
        if length > max_bytes:
            raise self.fail(f"sent a message of more than {max_bytes} bytes")
        return head + await reader.readexactly(length)

    def _build_result(
        self,
        message: sansldap.BindResponse | sansldap.ExtendedResponse | sansldap.SearchResultDone,
        *,
        quotes: bool = True,
    ) -> Result:
        member, detail = message.result.result_code, message.result.diagnostics_message
        code = member.value  # sansldap's member for an unknown code is equal to SUCCESS
        if not 0 <= code < 2**31:
            raise self.fail(_MALFORMED)
        if code in _TLS_CODES:
            raise self.fail("requires TLS; use ldaps://, or remove plaintext")
        name = member.name.lower().replace("_", " ") if code == member else "unknown"
        text = f"result {code}, {name}" + (f": {detail[:200]!r}" if detail and quotes else "")
        return Result(code, text, message.controls)

    def _describe(self, error: OSError | EOFError, seconds: float) -> str:
        if isinstance(error, TimeoutError):
            return f"did not respond within {seconds:g} s{self._advice}"
        if isinstance(error, ssl.SSLCertVerificationError | socket.gaierror):
            return f"cannot be used, because {describe_connection_failure(error)}"
        if isinstance(error, ssl.SSLError):
            return f"failed the TLS handshake ({error.reason}){self._advice}"
        if isinstance(error, OSError) and error.errno and not self._transports:
            return f"cannot be reached ({os.strerror(error.errno)}); check its address and port"
        return f"closed the connection{self._advice}"
