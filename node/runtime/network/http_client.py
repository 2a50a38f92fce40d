"""Outgoing HTTP requests to other servers, with response size limits. The caller sets the overall timeout."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from node.base.config.redaction import strip_url_credentials
from node.base.errors import Unavailable
from node.runtime.network.keepalive_http_client import DRAIN_BYTES, DRAIN_S, KeepAliveHttpClient
from node.runtime.network.post_addresses import PostAddress, parse_post_address
from node.runtime.network.verification import client_tls_context, describe_refusal

if TYPE_CHECKING:
    import httpx

_CONNECT_S, _WRITE_S, _ANSWER_S = 10.0, 30.0, 300.0  # completing a large upload is slow
_CONNECTIONS = 32  # to each server, so that one that hangs cannot take those of the others
# Responses are never decompressed: httpx would do that without a limit, and an object may itself be compressed.
_UNCOMPRESSED = {"accept-encoding": "identity"}
_UPLOAD_HEADERS = {"user-agent": "Holdfast", **_UNCOMPRESSED}  # some firewalls demand an agent
_POST_HEADERS = {"content-type": "application/json", "accept": "*/*", **_UPLOAD_HEADERS}
_MAX_REDIRECTS = 5
_MAX_CAUSES = 20
_PROXY_VARIABLES = ("http_proxy", "https_proxy", "all_proxy")

_Body = bytes | AsyncIterator[bytes]


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """An HTTP response, with header names in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class HttpClient:
    """An HTTP client with keep-alive connections. Its timeouts apply to inactivity, not to the whole request."""

    def __init__(self) -> None:
        # By server or webhook. Only the settings, and the servers that they name, supply these.
        self._pools: dict[str | None, httpx.AsyncClient] = {}
        # Only httpx follows the proxy variables.
        uses_proxy = any(name.lower() in _PROXY_VARIABLES for name in os.environ)
        self._fast = None if uses_proxy else KeepAliveHttpClient(client_tls_context)

    async def send(
        self, method: str, url: str, headers: Mapping[str, str], body: _Body, *, max_bytes: int
    ) -> HttpResponse:
        """Sends a request. Raises Unavailable if the response is missing or exceeds `max_bytes`.

        Errors from `body` propagate. The faster client takes a PUT or DELETE, which must have a content-length if it
        has a body, and a GET, HEAD or such a POST with `accept-encoding: identity`.
        """
        is_download = headers.get("accept-encoding") == "identity"
        try:
            if self._fast and is_download and method in ("GET", "HEAD"):
                return HttpResponse(*await self._fast.send(method, url, headers, max_bytes))
            if self._fast and (method in ("PUT", "DELETE") or (is_download and method == "POST")):
                headers = {**_UPLOAD_HEADERS, **headers}
                return HttpResponse(*await self._fast.upload(method, url, headers, body, max_bytes))
        except OSError as error:
            raise Unavailable(f"cannot be reached ({describe_connection_failure(error)})") from None
        origin = "/".join(url.split("/", 3)[:3])
        async with self._open(origin, method, url, headers, body) as response:
            found = await _read_body(response, max_bytes)
            response.headers.encoding = "latin-1"  # keeps the bytes, as the S3 API stores them
            return HttpResponse(response.status_code, dict(response.headers), found)

    async def get(self, url: str, *, max_bytes: int) -> bytes:
        """Returns the body of a 200 response, or raises Unavailable. Users supply the URL, so it gets no pool.

        It follows redirects that keep TLS. The URL's credentials go only to its own origin.
        """
        try:
            first = address = parse_post_address(url)
            for _ in range(1 + _MAX_REDIRECTS):
                sends_credentials = first.authorization and address.origin == first.origin
                headers = {"authorization": first.authorization} if sends_credentials else {}
                async with self._open(None, "GET", address.url, headers, b"") as response:
                    if response.status_code == 200:
                        return await _read_body(response, max_bytes)
                    if not response.has_redirect_location:
                        raise Unavailable(f"returned status {response.status_code}")
                if (moved := address.follow(response.headers["location"], any_host=True)) is None:
                    raise Unavailable("redirects to an address that is invalid or lacks TLS")
                address = moved
            raise Unavailable(f"redirects more than {_MAX_REDIRECTS} times")
        except Unavailable as error:
            raise Unavailable(f"{strip_url_credentials(url)} {error}") from None

    async def post_json(self, url: str, data: bytes, authorization: str = "") -> int:
        """Returns the status, regardless of the response's body. Raises Unavailable if there is no response.

        It follows the redirects that an alert follows, and otherwise returns the status of the first one.
        """
        first = address = parse_post_address(url)
        authorization = first.authorization or authorization
        response = await self._post(first, data, authorization, pooled=True)
        status = response.status
        for _ in range(_MAX_REDIRECTS):
            if response.status not in (307, 308):  # other redirects would turn it into a GET
                break
            if (moved := address.follow(response.headers.get("location", ""))) is None:
                break
            address, is_same = moved, moved.origin == first.origin
            response = await self._post(address, data, authorization * is_same, pooled=is_same)
            if response.status >= 400:
                return response.status
            if response.status < 300:
                # A proxy may redirect to its login page, which would swallow the message.
                is_page = response.body and "html" in response.headers.get("content-type", "html")
                return status if is_page and address.path != first.path else response.status
        return status

    async def _post(
        self, address: PostAddress, data: bytes, authorization: str, *, pooled: bool
    ) -> HttpResponse:
        """The response's body may be incomplete. Only an origin that the settings name may be `pooled`."""
        headers = {**_POST_HEADERS, "content-length": str(len(data))}
        if authorization:
            headers["authorization"] = authorization
        if self._fast and pooled:
            try:
                found = await self._fast.upload("POST", address.url, headers, data, None)
            except OSError as error:
                raise Unavailable(
                    f"cannot be reached ({describe_connection_failure(error)})"
                ) from None
            return HttpResponse(*found)
        # Webhooks that share a server can still hang separately.
        pool = f"{address.url} {authorization}" if pooled else None
        async with self._open(pool, "POST", address.url, headers, data) as response:
            body = b""
            with contextlib.suppress(Exception):  # a body that is broken, slow or long
                async with asyncio.timeout(DRAIN_S):
                    body = await _read_body(response, DRAIN_BYTES)
            return HttpResponse(response.status_code, dict(response.headers), body)

    @contextlib.asynccontextmanager
    async def _open(
        self, pool: str | None, method: str, url: str, headers: Mapping[str, str], body: _Body
    ) -> AsyncIterator[httpx.Response]:
        """Uses a connection of `pool`, or else a new one. Errors omit the URL, which may contain a password."""
        import httpx  # imported lazily because it takes 0.1 s

        if (client := self._pools.get(pool)) is None:
            kept = _CONNECTIONS if pool else 0
            client = self._pools[pool] = httpx.AsyncClient(
                follow_redirects=False,
                verify=client_tls_context(),
                headers=_UNCOMPRESSED,
                timeout=httpx.Timeout(_ANSWER_S, connect=_CONNECT_S, write=_WRITE_S, pool=None),
                limits=httpx.Limits(max_connections=kept or None, max_keepalive_connections=kept),
            )
        client.cookies.clear()  # httpx would collect them without a limit
        encoded = [(name.encode(), value.encode()) for name, value in headers.items()]
        try:
            async with client.stream(method, url, headers=encoded, content=body) as response:
                yield response
        except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
            raise Unavailable(f"cannot be reached ({describe_connection_failure(error)})") from None


async def _read_body(response: httpx.Response, max_bytes: int) -> bytes:
    body = bytearray()
    async for chunk in response.aiter_raw():
        body += chunk
        if len(body) > max_bytes:
            raise Unavailable(f"returned more than {max_bytes} bytes")
    return bytes(body)


def describe_connection_failure(
    error: BaseException, ca_setting: str = "HOLDFAST_TRUSTED_CAS"
) -> str:
    """Describes a failure without the error's own text, which may quote a header or an address with a secret."""
    cause: BaseException | None = error
    for _ in range(_MAX_CAUSES):  # an error that was raised again from its wrapper makes a cycle
        if isinstance(cause, ssl.SSLCertVerificationError):
            return f"its certificate is not trusted: {describe_refusal(cause, ca_setting)}"
        if isinstance(cause, socket.gaierror):
            return "its host name cannot be resolved"
        cause = cause and (cause.__cause__ or cause.__context__)
    return type(error).__name__
