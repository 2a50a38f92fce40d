"""Finds the node on this machine and checks its health.

Imports are nearly all of a health check's CPU time. This module therefore does without typer and http.client, and
loads the settings and TLS only if it needs them.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Mapping, Sequence
from urllib.parse import quote, urlsplit

from node.base.errors import ConfigError
from node.cli.terminal_output import print_line

DEFAULT_PATH = "/health/live"
_TIMEOUT_S = 2.0


def parse_command_line(words: Sequence[str]) -> str | None:
    """Returns the path that `holdfast healthcheck` should request, or None for any other command line."""
    match words:
        case ["healthcheck"]:
            return DEFAULT_PATH
        case ["healthcheck", "--path", path]:
            return path
        case ["healthcheck", flag] if flag.startswith("--path="):
            return flag.removeprefix("--path=")
    return None


def check_health(environ: Mapping[str, str], path: str) -> int:
    """Prints the result and returns the exit code."""
    try:
        endpoint = find_local_endpoint(environ)
    except ConfigError as error:
        print_line(f"holdfast: {error}", err=True)
        return 2
    target = quote(path, safe="/?&=%", errors="surrogateescape")
    status = _request_status(endpoint, target)
    if not status and (actual := _find_actual_endpoint(endpoint)) != endpoint:
        endpoint, status = actual, _request_status(actual, target)
    print_line(f"{endpoint}{target}: {status or 'no response'}")
    return 0 if status == 200 else 1


def find_local_endpoint(environ: Mapping[str, str]) -> str:
    """Returns the S3 URL of the node on this machine. Only the URL file knows about the node's flags."""
    if urls := read_url_file(environ.get("HOLDFAST_URL_FILE")):
        return urls[0]
    from node.base.config.options import build_local_url, parse_listen_address
    from node.base.config.sources import resolve_settings

    values = resolve_settings({}, environ).values
    if urls := read_url_file(values["url_file"].text):
        return urls[0]
    try:
        address = parse_listen_address(values["s3_listen"].text or "")
    except ValueError as error:
        raise ConfigError(f"HOLDFAST_S3_LISTEN: {error}") from error
    return build_local_url(address, tls=values["tls_certificate"].text is not None)


def _find_actual_endpoint(endpoint: str) -> str:
    """The node may use HTTPS because of settings that this process does not have."""
    from node.app.launch.local_node import find_trusted_node

    try:
        node = find_trusted_node(endpoint, None, _TIMEOUT_S)
    except ValueError:  # the URL file is damaged
        return endpoint
    return node.description.s3 if node else endpoint


def read_url_file(path: str | None) -> tuple[str, str] | None:
    """Returns the S3 and console URLs, or None if the node has not started or cannot write the file."""
    if not path:
        return None
    try:
        with open(path) as file:
            s3, console = file.read().split()
    except OSError, ValueError:
        return None
    return s3, console


def _request_status(endpoint: str, target: str) -> int:
    """Returns the status of a GET, or 0 if there is no response."""
    try:
        url = urlsplit(endpoint)
        head = f"GET {target} HTTP/1.1\r\nHost: {url.netloc}\r\nConnection: close\r\n\r\n"
        with (
            socket.create_connection((url.hostname, url.port or 0), _TIMEOUT_S) as plain,
            _start_tls(plain) if url.scheme == "https" else plain as connection,
            connection.makefile("rb") as response,
        ):
            connection.sendall(head.encode())
            status = re.match(rb"HTTP/1\.[01] (\d{3})", response.readline(256))
    except OSError, ValueError:
        return 0
    return int(status[1]) if status else 0


def _start_tls(connection: socket.socket) -> socket.socket:
    """Does not verify the certificate, which need not name the loopback address."""
    import ssl

    return ssl._create_unverified_context().wrap_socket(connection)
