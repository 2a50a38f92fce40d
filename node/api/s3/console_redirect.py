"""Sends a person who opens the root of the S3 port in a browser to the console."""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from node.api.s3.types import Request
from node.base.config.options import LOOPBACK_BY_WILDCARD
from node.base.config.settings import Settings

_HOST = re.compile(r"([A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\]):(\d{1,5})")


def find_console_url(settings: Settings, request: Request) -> str:
    """Returns where to redirect a refused ListBuckets, or "" for an S3 client or if the console's URL is unknown."""
    headers = request.headers
    is_browser = "text/html" in headers.get("accept", "") and "Mozilla/" in headers.get(
        "user-agent", ""
    )
    if not is_browser or request.raw_query or "authorization" in headers:
        return ""
    if settings.console_url:
        console = urlsplit(settings.console_url)
        is_loop = console.netloc == headers.get("host") and not console.path
        return "" if is_loop else f"{settings.console_url}/"
    # Another port in the request shows a proxy or a port mapping, which may not publish the console.
    host = _HOST.fullmatch(headers.get("host", ""))
    if host is None or int(host[2]) != settings.s3_listen[1]:
        return ""
    listen_host, port = settings.console_listen
    if listen_host not in (*LOOPBACK_BY_WILDCARD, settings.s3_listen[0], host[1]):
        return ""
    return f"{'https' if settings.tls else 'http'}://{host[1]}:{port}/"
