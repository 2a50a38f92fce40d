"""HTTP client of the command line: sends health probes and signed requests to a node."""

from __future__ import annotations

import hashlib
import http.client
import json
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, TypeVar
from urllib.parse import urlsplit

import msgspec

from iam.signer import encode_pairs, sign_headers
from node.app.launch.local_credentials import find_local_credentials
from node.base.config.options import Secret
from node.base.config.settings import InvalidConfig, parse_setting_values
from node.base.config.sources import resolve_settings
from node.base.limits import MAX_ADMIN_RESPONSE_BYTES
from node.cli.healthcheck import read_url_file
from node.runtime.network.tls import read_pem, temporary_pem_file
from node.runtime.system.system_resources import SystemClock

T = TypeVar("T")

TIMEOUT_S = 10.0
_READ_RETRIES = 2
_NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")  # depends on the OpenSSL version
_EXPLANATIONS = {
    "SignatureDoesNotMatch": "the password in HOLDFAST_ROOT_PASSWORD is wrong for HOLDFAST_ROOT_USER",
    "InvalidAccessKeyId": "HOLDFAST_ROOT_USER is not the root user or an active access key of this cluster",
    "NoSuchPage": "the node does not know this request; it may run an older version than this command",
}


class RequestFailed(Exception):
    """A request that failed. `status` is the HTTP status, or 0 if there was no response."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


class ConnectionFailed(RequestFailed):
    """A request that failed because the port is closed or speaks another protocol."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientConfig:
    """The endpoints and credentials that the command line uses to reach a cluster."""

    s3: str  # endpoints, "http://host:port"
    console: str
    user: str
    password: Secret
    region: str
    ca: str = ""  # PEM file of CAs to trust in addition to the system's
    verify_tls: bool = True
    timeout_s: float | None = None  # replaces TIMEOUT_S, and turns off the retries of reads


def load_client_config(
    environ: Mapping[str, str], *, endpoint: str | None = None, console: str | None = None
) -> ClientConfig:
    """Reads the endpoint and credentials from the environment or a local node. Raises InvalidConfig without them."""
    resolved = resolve_settings({"endpoint": endpoint}, environ)
    problems: list[str] = []
    parsed = parse_setting_values(resolved, problems)
    wanted = ("ENDPOINT", "ROOT_USER", "ROOT_PASSWORD", "REGION")
    problems = [p for p in problems if p.startswith(tuple(f"HOLDFAST_{name}" for name in wanted))]
    s3 = parsed["endpoint"] or "http://127.0.0.1:9000"
    if not parsed["endpoint"] and (urls := read_url_file(parsed["url_file"])):
        s3, console = urls[0], console or urls[1]
    console = (console or default_console_endpoint(s3)).rstrip("/")
    # Incomplete or unreadable credentials are an error, and must not turn into root's.
    is_configured = any(resolved.values[name].text for name in ("root_user", "root_password"))
    if not (is_configured or resolved.problems) and (found := find_local_credentials(s3, console)):
        parsed["root_user"], parsed["root_password"] = found
        s3, console = _pin_localhost(s3), _pin_localhost(console)
    for name, what in (("root_user", "access key"), ("root_password", "secret")):
        variable = f"HOLDFAST_{name.upper()}"
        if parsed[name] is None and not any(p.startswith(variable) for p in problems):
            problems.append(f"{variable} is not set; set it to the {what} that signs the request")
    if problems:
        raise InvalidConfig(tuple(problems))
    return ClientConfig(
        s3=s3,
        console=console,
        user=parsed["root_user"],
        password=parsed["root_password"],
        region=parsed["region"],
        ca=parsed["tls_ca"] or "",
    )


def _pin_localhost(url: str) -> str:
    """Replaces the name with the node's address, because another program may have the same port on ::1."""
    return url.replace("http://localhost:", "http://127.0.0.1:")


def default_console_endpoint(s3: str) -> str:
    """Returns the default console endpoint for an S3 endpoint: the same host, one port higher."""
    parts = urlsplit(s3)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    host = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname
    return f"{parts.scheme}://{host}:{port + 1}"


def probe_http_status(endpoint: str, path: str, *, timeout_s: float = 2.0) -> int:
    """Returns the status of an unsigned GET, or 0 if there is no response. Does not verify the certificate."""
    try:
        return _send_request(
            endpoint, "GET", path, {}, b"", timeout_s, ssl._create_unverified_context()
        )[0]
    except RequestFailed:
        return 0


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
        except ConnectionFailed:
            _reject_console_as_s3_endpoint(self._config)
            raise
        if status >= 300:
            if content.startswith(b"<?xml"):
                raise RequestFailed(
                    f"{console} is an S3 endpoint, not the console: pass it as --endpoint, and the console's URL "
                    "as --console if its port is not the next one"
                )
            raise RequestFailed(_format_error(console, status, content), status)
        if not content:
            return None
        try:
            return json.loads(content)
        except ValueError:
            raise RequestFailed(f"{console} did not respond with JSON", status) from None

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


def decode_response(model: type[T], document: object) -> T:
    """Converts JSON to a class of `responses`, ignoring unknown fields. Raises RequestFailed if it does not fit."""
    try:
        return msgspec.convert(document, model, str_keys=True)
    except msgspec.ValidationError as error:
        raise RequestFailed(
            f"cannot read the node's response ({error}); check that the node runs the same version",
            200,
        ) from None


def _reject_console_as_s3_endpoint(config: ClientConfig) -> None:
    """Raises RequestFailed if the S3 endpoint is a console, which rejects an unsigned request in JSON."""
    try:
        status, content = _send_request(
            config.s3, "GET", "/admin/v1/cluster", {}, b"", 2.0, load_tls_context(config.ca)
        )
    except RequestFailed:
        return
    if status in (401, 403) and content.startswith(b"{"):
        address, _, port = default_console_endpoint(config.s3).rpartition(":")
        raise RequestFailed(
            f"{config.s3} is the console, but --endpoint and HOLDFAST_ENDPOINT take the S3 endpoint: "
            f"try --endpoint {address}:{int(port) - 2}"
        )


def send_signed_request(
    access: ClientConfig,
    endpoint: str,
    method: str,
    path: str,
    query: Sequence[tuple[str, str]] = (),
    data: bytes = b"",
    content_type: str = "application/xml",
    extra_headers: Mapping[str, str] | None = None,
) -> tuple[int, bytes]:
    """Sends a signed request and returns the status and body. Raises RequestFailed if there is no response."""
    path = urlsplit(endpoint).path.rstrip("/") + path  # a proxy may publish the console below one
    headers = {"host": urlsplit(endpoint).netloc, **(extra_headers or {})}
    if data:
        headers.setdefault("content-type", content_type)
    headers |= sign_headers(
        method, path, query, headers, access.user, access.password.value, access.region,
        SystemClock().now(), hashlib.sha256(data).hexdigest(),
    )  # fmt: skip
    target = f"{path}?{encode_pairs(query)}" if query else path
    context = None
    if urlsplit(endpoint).scheme == "https":
        context = (
            load_tls_context(access.ca) if access.verify_tls else ssl._create_unverified_context()
        )
    timeout_s = access.timeout_s or TIMEOUT_S
    return _send_request(endpoint, method, target, headers, data, timeout_s, context)


@cache
def load_tls_context(ca: str) -> ssl.SSLContext:
    """Returns a TLS context. It is cached, because creating one takes longer than a request."""
    context = ssl.create_default_context()
    if ca:
        with temporary_pem_file(read_pem(ca)) as file:
            context.load_verify_locations(file)
    return context


def _send_request(
    endpoint: str,
    method: str,
    target: str,
    headers: Mapping[str, str],
    body: bytes,
    timeout_s: float,
    context: ssl.SSLContext | None,
) -> tuple[int, bytes]:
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
        return response.status, content
    except (OSError, http.client.HTTPException) as error:
        if type(error) is http.client.BadStatusLine:
            raise ConnectionFailed(
                f"{endpoint} does not speak plain HTTP: it may be a node's peer port, or need https://"
            ) from error
        if isinstance(error, ssl.SSLError) and error.reason in _NOT_TLS:
            raise ConnectionFailed(f"{endpoint} does not speak TLS: try http://") from error
        raise (ConnectionFailed if isinstance(error, ConnectionError) else RequestFailed)(
            f"no response from {endpoint} ({error}). Check that the node is running, or "
            "select another with --endpoint or HOLDFAST_ENDPOINT"
        ) from error
    finally:
        connection.close()


def _format_error(endpoint: str, status: int, content: bytes) -> str:
    try:
        error_body = json.loads(content)
    except ValueError:
        error_body = {}
    if not isinstance(error_body, dict):
        error_body = {}
    detail = error_body.get("detail")
    error_body = detail if isinstance(detail, dict) else error_body
    code = error_body.get("code", "")
    message = error_body.get("message") or (detail if isinstance(detail, str) else "")
    message = _EXPLANATIONS.get(str(code), message)
    text = ": ".join(str(part) for part in (code, message) if part)
    return f"{endpoint} returned {status}" + (f" {text}" if text else "")
