"""Both ends of the calls between a primary and its standby, which are POST requests to the S3 port."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from typing import Protocol

from iam.errors import DirectoryError
from node.base.errors import DeadlineExceeded, HoldfastError, Unavailable
from node.base.model.standby import StandbyLink
from node.cluster.rpc.errors import decode_error, encode_error
from node.runtime.guard.bulkhead import Bulkhead
from node.runtime.interfaces import Clock
from node.runtime.network.http_client import HttpResponse
from node.runtime.observe.log import get_logger
from node.services.standby import link_messages as wire
from node.services.standby.interfaces import (
    IS_COPY,
    UNKNOWN_LINK,
    CallHandler,
    LinkRefused,
    LinkStore,
)
from node.services.standby.link_messages import Refusal, Request, Response

CALLS, CALLS_WAITING = 32, 4096
SLOW_S = 1.0  # after this, the caller tests which nodes respond at all
PROBE_TIMEOUT_S = 1.5
AVOID_S = 60.0  # a URL that did not respond comes last for this long
MAX_CALL_S = 600.0
_LINK_READ_S = 3.0
_RESPONSE_SHARE = 0.9  # of the caller's time, so that the handler's own error still reaches it
_NAMED_URLS = 3  # in an error
_REFUSED = "LinkRefused"

_REFUSALS: dict[bytes, str] = {
    Refusal.UNKNOWN_LINK.value: UNKNOWN_LINK,
    Refusal.OWN_REQUEST.value: "leads to this store itself",
    Refusal.OLDER_PROTOCOL.value: "runs an older release with another link protocol: upgrade that store",
    Refusal.NEWER_PROTOCOL.value: "runs a newer release with another link protocol: upgrade this store",
}


class Sender(Protocol):
    def __call__(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes, *, max_bytes: int
    ) -> Awaitable[HttpResponse]: ...


class HttpTransport:
    """Implements `Transport`. It may send a call to several nodes, so calls must be idempotent."""

    def __init__(self, links: LinkStore, cluster_id: bytes, send: Sender, clock: Clock) -> None:
        self._links = links
        self._cluster_id = cluster_id
        self._send = send
        self._clock = clock
        self._permits = Bulkhead("calls to the other store", CALLS, CALLS_WAITING)
        self._ranks: dict[str, float] = {}  # of the URLs that failed; the lowest is tried first
        self._probe: asyncio.Task[set[str]] | None = None

    def close(self) -> None:
        if self._probe is not None:
            self._probe.cancel()

    async def call(self, link: StandbyLink, message: bytes, *, deadline: float) -> bytes:
        if self._links.is_copy:
            raise LinkRefused(IS_COPY)
        if not link.peer_urls:
            raise Unavailable("the address of the other store is not known")
        if len(message) > wire.MAX_REQUEST_BYTES:
            raise LinkRefused(f"a request of {len(message)} bytes is too large for the link")
        try:
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                await self._permits.acquire()
        except TimeoutError:
            raise DeadlineExceeded("earlier calls to the other store have not finished") from None
        try:
            url, response = await self._try_urls(link, message, deadline)
        finally:
            self._permits.release()
        if response.error is None:
            self._ranks.pop(url, None)
            return response.message
        name, text = response.error
        error = LinkRefused(text) if name == _REFUSED else decode_error(url, name, text)
        if isinstance(error, Unavailable):  # this node may be cut off from the others
            self._ranks[url] = self._clock.monotonic()
        raise error

    async def _try_urls(
        self, link: StandbyLink, message: bytes, deadline: float
    ) -> tuple[str, Response]:
        left, failures = list(link.peer_urls), dict[str, HoldfastError]()
        while left and (timeout_s := deadline - self._clock.monotonic()) > 0:
            url = min(left, key=lambda each: self._ranks.get(each, -math.inf))
            left.remove(url)
            try:
                async with asyncio.timeout(timeout_s):
                    request = Request(message, timeout_s * _RESPONSE_SHARE)
                    return url, await self._ask_while_alive(link, url, request, left)
            except TimeoutError:
                failures[url] = DeadlineExceeded("did not respond in time")
                left.clear()
            except (LinkRefused, Unavailable) as error:
                failures[url] = error
            self._avoid(url)
        raise _summarize(failures)

    async def _ask_while_alive(
        self, link: StandbyLink, url: str, request: Request, others: list[str]
    ) -> Response:
        """A call may well be slow, so it is given up only if another node responds and this one does not."""
        if not others:
            return await self._ask(link, url, request)
        asking = asyncio.ensure_future(self._ask(link, url, request))
        try:
            while not (await asyncio.wait([asking], timeout=SLOW_S))[0]:
                if self._probe is None or self._probe.done():
                    self._probe = asyncio.ensure_future(self._find_responding_urls(link))
                probe = self._probe
                await asyncio.wait([asking, probe], return_when=asyncio.FIRST_COMPLETED)
                if asking.done() or probe.cancelled():
                    continue
                if url not in probe.result() and probe.result().intersection(others):
                    raise Unavailable("does not respond")
            return asking.result()
        finally:
            if not asking.cancel() and not asking.cancelled():
                asking.exception()  # or asyncio would log one that the timeout has superseded

    async def _find_responding_urls(self, link: StandbyLink) -> set[str]:
        responding: set[str] = set()

        async def probe(url: str) -> None:
            try:
                async with asyncio.timeout(PROBE_TIMEOUT_S):
                    await self._ask(link, url, Request(None, PROBE_TIMEOUT_S))
                responding.add(url)
            except HoldfastError, TimeoutError:
                self._avoid(url)

        await asyncio.gather(*map(probe, link.peer_urls))
        return responding

    def _avoid(self, url: str) -> None:
        self._ranks[url] = self._clock.monotonic() + AVOID_S

    async def _ask(self, link: StandbyLink, url: str, request: Request) -> Response:
        """Raises LinkRefused or Unavailable, with a text that continues the URL."""
        sealed = wire.seal_request(link.secret, self._cluster_id, request)
        headers = {
            "content-type": wire.CONTENT_TYPE,
            "content-length": str(len(sealed)),
            "accept-encoding": "identity",
        }
        limit = wire.MAX_RESPONSE_BYTES + wire.OVERHEAD_BYTES
        try:
            found = await self._send("POST", url + wire.PATH, headers, sealed, max_bytes=limit)
        except Unavailable as error:
            raise Unavailable(_use_plain_words(str(error))) from None
        if found.status == 403 and found.body in _REFUSALS:
            raise LinkRefused(_REFUSALS[found.body])
        if found.status != 200:
            raise Unavailable(_describe_status(found.status))
        if (response := wire.open_response(link.secret, sealed, found.body)) is None:
            raise Unavailable("returned a response that is not from the other store")
        return response


_PLAIN_WORDS = {
    "ConnectionRefusedError": "connection refused",
    "ConnectionResetError": "the connection was closed",
    "BrokenPipeError": "the connection was closed",
    "TimeoutError": "timed out",
    "gaierror": "unknown host name",
    "SSLError": "the TLS handshake failed; does it use HTTPS?",
    "OSError": "no connection",
    "ConnectError": "no connection",
}


def _use_plain_words(text: str) -> str:
    for name, words in _PLAIN_WORDS.items():
        text = text.replace(f"({name})", f"({words})")
    return text


def _describe_status(status: int) -> str:
    if status >= 500:
        return f"is not ready (status {status})"
    if status == 413:
        return "refuses the size of a request: let its proxy accept 2 MiB"
    return f"is not the S3 address of a Holdfast release that has standbys (status {status})"


def _summarize(failures: Mapping[str, HoldfastError]) -> HoldfastError:
    if not failures:
        return DeadlineExceeded("no time was left to call the other store")
    refusing = [url for url, error in failures.items() if isinstance(error, LinkRefused)]
    urls = list(dict.fromkeys([*refusing, *failures]))
    text = "; ".join(f"{url} {failures[url]}" for url in urls[:_NAMED_URLS])
    if len(urls) > _NAMED_URLS:
        text += f"; {len(urls) - _NAMED_URLS} more failed"
    return LinkRefused(text) if refusing else Unavailable(text)


class LinkEndpoint:
    """Authenticates the other store's requests and passes them to `handler`."""

    def __init__(
        self, links: LinkStore, handler: CallHandler, cluster_id: bytes, clock: Clock
    ) -> None:
        self._links = links
        self._handler = handler
        self._cluster_id = cluster_id
        self._clock = clock
        self._permits = Bulkhead("calls of the other store", 2 * CALLS, 2 * CALLS)
        # Anyone can send these, and each holds its body while it waits.
        self._unknown = Bulkhead("requests with an unknown secret", CALLS, 0)

    async def respond(self, sealed: bytes) -> bytes | Refusal:
        """Returns a sealed response or a refusal. Raises Unavailable if this node cannot tell who is calling."""
        if refusal := wire.check_header(sealed, self._cluster_id):
            return refusal
        if not self._links.is_known:
            raise Unavailable("the identities are not loaded yet")
        link = self._links.get_cached()
        request = wire.open_request(link.secret, sealed) if link else None
        if request is None:  # another node may have just stored the secret
            link = await self._read_link()
            request = wire.open_request(link.secret, sealed) if link else None
        if link is None or request is None:
            return Refusal.UNKNOWN_LINK
        response = Response()
        if request.message is not None:
            response = await self._handle(link, request.message, min(request.timeout_s, MAX_CALL_S))
        return wire.seal_response(link.secret, sealed, response)

    async def _read_link(self) -> StandbyLink | None:
        await self._unknown.acquire()
        try:
            return await self._links.read(deadline=self._clock.monotonic() + _LINK_READ_S)
        finally:
            self._unknown.release()

    async def _handle(self, link: StandbyLink, message: bytes, timeout_s: float) -> Response:
        deadline = self._clock.monotonic() + timeout_s
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s / _RESPONSE_SHARE):
                    await self._permits.acquire()
                    try:
                        result = await self._handler(link, message, deadline)
                    finally:
                        self._permits.release()
                if len(result) > wire.MAX_RESPONSE_BYTES:
                    raise LinkRefused(
                        f"a response of {len(result)} bytes is too large for the link"
                    )
                return Response(result)
            raise DeadlineExceeded("the call timed out")
        except (LinkRefused, DirectoryError) as error:
            name, text = _REFUSED, str(error)
        except Exception as error:
            if not isinstance(error, HoldfastError):
                get_logger("holdfast.standby").error(
                    "call of the other store failed", exc_info=True
                )
            name, text = encode_error(error)
        return Response(error=(name, text))
