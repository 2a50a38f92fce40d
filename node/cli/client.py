"""HTTP client of the command line: sends health probes and signed requests to a node."""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import msgspec

from iam.signer import encode_pairs, sign_headers
from node.base.limits import MAX_ADMIN_RESPONSE_BYTES
from node.cli.client_config import ClientConfig as ClientConfig
from node.cli.client_config import default_console_endpoint as default_console_endpoint
from node.cli.client_config import describe_closed_port, follow_local_node
from node.cli.client_config import load_client_config as load_client_config
from node.cli.request_errors import ConnectionFailed as ConnectionFailed
from node.cli.request_errors import RequestFailed as RequestFailed
from node.cli.request_errors import parse_admin_error

if TYPE_CHECKING:  # help needs neither TLS nor http.client
    import ssl


TIMEOUT_S = 10.0
_READ_RETRIES = 2
_NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")  # depends on the OpenSSL version


class UntrustedCertificate(RequestFailed):
    """A request that was not sent, because the server's certificate did not pass."""


def probe_http_status(endpoint: str, path: str, *, timeout_s: float = 2.0) -> int:
    """Returns the status of an unsigned GET, or 0 if there is no response. Does not verify the certificate."""
    return _probe(endpoint, path, timeout_s)[0]


def _probe(endpoint: str, path: str, timeout_s: float) -> tuple[int, bytes]:
    import ssl

    try:
        context = ssl._create_unverified_context()
        return _send_request(endpoint, "GET", path, {}, b"", timeout_s, None, context)
    except RequestFailed:
        return 0, b""


class AdminClient:
    """Sends signed requests to the admin API of one node."""

    def __init__(self, config: ClientConfig) -> None:
        self._config = config

    def request(
        self, method: str, path: str, *, query: Sequence[tuple[str, str]] = (), body: object = None
    ) -> Any:
        """Returns the decoded JSON response, or None if it is empty. Raises RequestFailed with the node's error.

        A `body` of bytes is sent unchanged; any other value is sent as JSON.
        """
        console = self._config.console
        data = (
            b"" if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
        )
        kind = "octet-stream" if isinstance(body, bytes) else "json"
        try:
            status, content = self._send(method, path, query, data, f"application/{kind}")
        except ConnectionFailed as error:
            _reject_wrong_port(self._config, error)
            raise
        if status >= 300:
            if content.startswith(b"<?xml"):
                raise RequestFailed(
                    f"the address {console} is an S3 endpoint, not the console: pass it as --endpoint, "
                    "and the console's URL as --console if its port is not the next one"
                )
            raise parse_admin_error(status, content)
        if not content:
            return None
        try:
            return json.loads(content)
        except ValueError:
            raise RequestFailed(
                f"the server at {console} is not a Holdfast console: check --endpoint and --console",
                status,
            ) from None

    def _send(
        self, method: str, path: str, query: Sequence[tuple[str, str]], data: bytes, kind: str
    ) -> tuple[int, bytes]:
        """Repeats a read that times out while the node is alive.

        A node loads its admin API on the first request, which can outlast the timeout on a busy machine.
        """
        config = self._config
        send = partial(send_signed_request, config, config.console, method, path, query, data, kind)
        for _ in range(_READ_RETRIES if method == "GET" and config.timeout_s is None else 0):
            try:
                return send()
            except RequestFailed as error:
                timed_out = isinstance(error.__cause__, TimeoutError)
                if not timed_out or probe_http_status(config.s3, "/health/live") != 200:
                    raise
        return send()


def decode_response[T](model: type[T], document: object) -> T:
    """Converts JSON to a class of `responses`, ignoring unknown fields. Raises RequestFailed if it does not fit."""
    try:
        return msgspec.convert(document, model, str_keys=True)
    except msgspec.ValidationError as error:
        raise RequestFailed(
            f"cannot read the node's response ({error}); check that the node runs the same version",
            200,
        ) from None


def _reject_wrong_port(config: ClientConfig, error: ConnectionFailed) -> None:
    """Raises RequestFailed if the S3 endpoint explains why the console cannot be reached."""
    status, content = _probe(config.s3, "/admin/v1/cluster", 2.0)
    if status in (401, 403) and content.startswith(b"{"):  # only a console refuses in JSON
        address, _, port = default_console_endpoint(config.s3).rpartition(":")
        raise RequestFailed(
            f"the address {config.s3} is the console, but --endpoint and HOLDFAST_ENDPOINT take the S3 "
            f"endpoint: try --endpoint {address}:{int(port) - 2}"
        )
    if not isinstance(error.__cause__, ConnectionRefusedError):
        return
    if status:
        raise ConnectionFailed(
            f"the S3 endpoint responds, but there is no console at {config.console}, which this command "
            "needs. Name the console's URL with --console"
        ) from error.__cause__
    if config.console == default_console_endpoint(config.s3):
        raise ConnectionFailed(describe_closed_port(config.s3)) from error.__cause__


def send_signed_request(
    access: ClientConfig,
    endpoint: str,
    method: str,
    path: str,
    query: Sequence[tuple[str, str]] = (),
    data: bytes = b"",
    content_type: str = "application/xml",
    extra_headers: Mapping[str, str] | None = None,
    response_headers: dict[str, str] | None = None,
) -> tuple[int, bytes]:
    """Sends a signed request and returns the status and body. Raises RequestFailed if there is no response.

    The response's headers are added to `response_headers`, with their names in lower case.
    """
    path = urlsplit(endpoint).path.rstrip("/") + path  # a proxy may publish the console below one
    headers = {"host": urlsplit(endpoint).netloc, **(extra_headers or {})}
    if data:
        headers.setdefault("content-type", content_type)
    headers |= sign_headers(
        method, path, query, headers, access.user, access.password.value, access.region,
        time.time(), hashlib.sha256(data).hexdigest(),
    )  # fmt: skip
    target = f"{path}?{encode_pairs(query)}" if query else path
    timeout_s = access.timeout_s or TIMEOUT_S
    send = partial(
        _send_request, endpoint, method, target, headers, data, timeout_s, response_headers
    )
    if urlsplit(endpoint).scheme != "https":
        return send(None)
    from node.cli.client_tls import choose_tls_context, trust_exactly

    try:
        return send(choose_tls_context(access, endpoint))
    except UntrustedCertificate:
        # The local node may have started, or renewed its certificate, since the command began.
        local = follow_local_node(access).local if endpoint in (access.s3, access.console) else None
        if local is None or not local.certificates:
            raise
        return send(trust_exactly(local.certificates))


def _send_request(
    endpoint: str,
    method: str,
    target: str,
    headers: Mapping[str, str],
    body: bytes,
    timeout_s: float,
    response_headers: dict[str, str] | None,
    context: ssl.SSLContext | None,
) -> tuple[int, bytes]:
    import http.client

    parts = urlsplit(endpoint)
    host, port = parts.hostname or "", parts.port
    connection: http.client.HTTPConnection
    if parts.scheme == "https":
        connection = http.client.HTTPSConnection(host, port, timeout=timeout_s, context=context)
    else:
        connection = http.client.HTTPConnection(host, port, timeout=timeout_s)
    try:
        connection.request(method, target, body=body or None, headers=dict(headers))
        response = connection.getresponse()
        content = response.read(MAX_ADMIN_RESPONSE_BYTES + 1)
        if len(content) > MAX_ADMIN_RESPONSE_BYTES:
            raise RequestFailed(
                f"the response from {endpoint} exceeds the limit of {MAX_ADMIN_RESPONSE_BYTES} bytes"
            )
        if response.length:  # read(n) does not notice a connection that ends early
            raise http.client.IncompleteRead(content, response.length)
        if response_headers is not None:
            response_headers |= {name.lower(): value for name, value in response.getheaders()}
        return response.status, content
    except (OSError, http.client.HTTPException) as error:
        raise explain_failure(endpoint, error, timeout_s) from error
    finally:
        connection.close()


def explain_failure(endpoint: str, error: BaseException, timeout_s: float) -> RequestFailed:
    import http.client
    import socket
    import ssl

    from node.cli.client_tls import describe_certificate_error

    server = f"the server at {endpoint}"
    select = "or select another with --endpoint URL or HOLDFAST_ENDPOINT"
    if isinstance(error, ssl.SSLCertVerificationError):
        return UntrustedCertificate(describe_certificate_error(endpoint, error))
    if type(error) is http.client.BadStatusLine:
        return ConnectionFailed(
            f"{server} does not speak plain HTTP: it may need https://, or be a node's peer port"
        )
    if isinstance(error, ssl.SSLError) and error.reason in _NOT_TLS:
        return ConnectionFailed(f"{server} does not use HTTPS: try http://")
    if isinstance(error, ConnectionRefusedError):
        return ConnectionFailed(describe_closed_port(endpoint))
    if isinstance(error, ConnectionError):
        scheme = " If it uses HTTPS, write https://." if endpoint.startswith("http:") else ""
        return ConnectionFailed(
            f"{server} closed the connection without a response.{scheme} Check that the node is running, {select}"
        )
    if isinstance(error, socket.gaierror):
        return RequestFailed(
            f"the host name {urlsplit(endpoint).hostname} is not known. Check --endpoint or HOLDFAST_ENDPOINT"
        )
    cause = (
        f"(timed out after {timeout_s:g} s)" if isinstance(error, TimeoutError) else f"({error})"
    )
    return RequestFailed(
        f"no response from {endpoint} {cause}. Check that the node is running, {select}"
    )
