"""Keeps stored pages, which are anyone's code, away from the console's sessions.

Browsers send cookies to every port of a host, so the S3 port drops the console's before anything reads them. Scripts
of one origin can do all that its user can, so a response that may have the console's origin gets a sandbox.
"""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from node.api.http.asgi import Headers, Message, Scope, Send
from node.api.s3.routing import bucket_from_host
from node.base.config.settings import Settings

# The names in node.api.admin.session and node.api.console.pages.openid, with any prefix or number.
_CONSOLE_COOKIE = re.compile(rb"holdfast_(?:session|login)")
_FORWARDED_HOST = re.compile(r"host=\"?([^\";,]+)")
# Everything but allow-same-origin that a website commonly needs.
_SANDBOX = (
    b"Content-Security-Policy",
    b"sandbox allow-scripts allow-forms allow-modals allow-downloads allow-popups "
    b"allow-popups-to-escape-sandbox allow-top-navigation-by-user-activation",
)


def drop_console_cookies(headers: Headers) -> Headers:
    """Removes each Cookie header that has one of the console's, so that no error shows it and no signature tests it.

    The whole header goes, because a page can set other cookies that confuse a parser. S3 clients keep theirs.
    """
    return [
        (name, value)
        for name, value in headers
        if name != b"cookie" or not _CONSOLE_COOKIE.search(value)
    ]


class ConsoleOrigin:
    """Tells from the settings which requests to the S3 port may have come through the console's origin."""

    def __init__(self, settings: Settings) -> None:
        console, s3 = urlsplit(settings.console_url or ""), urlsplit(settings.s3_url or "")
        self._console, self._s3 = _normalize(console.netloc), _normalize(s3.netloc)
        self._console_name = console.hostname
        self._domains = (*settings.domains, settings.website_domain or "")
        self._is_shared = bool(console.path) or (bool(self._s3) and self._s3 == self._console)

    def may_be_at(self, host: str) -> bool:
        """Where a proxy may serve both, only a name that belongs to S3 proves another origin: proxies change Host."""
        host = _normalize(host)
        if host == self._console or (host == self._console_name and host != self._s3):
            return True  # some proxies drop the port
        if not self._is_shared:
            return False
        if bucket_from_host(host, *self._domains):
            return host.partition(":")[0] == self._console_name
        return not self._s3 or host != self._s3

    def serves_pages_at(self, host: str) -> bool:
        """Returns whether `host` is that of HOLDFAST_S3_URL, and stored pages have no sandbox there."""
        return bool(self._s3) and _normalize(host) == self._s3 and not self.may_be_at(host)

    def sandbox_if_shared(self, scope: Scope, send: Send) -> Send:
        """Returns `send`, wrapped if need be. A forwarded host only ever adds the sandbox, so it needs no trust."""
        hosts = []
        for name, value in scope["headers"]:
            if name in (b"host", b"x-forwarded-host"):
                hosts += value.decode("latin-1").split(",")
            elif name == b"forwarded":
                hosts += _FORWARDED_HOST.findall(value.decode("latin-1").lower())
        if not any(map(self.may_be_at, hosts)):
            return send

        async def send_in_sandbox(message: Message) -> None:
            if message["type"] == "http.response.start" and not _is_pdf(message, scope["path"]):
                message = {**message, "headers": [*message["headers"], _SANDBOX]}
            await send(message)

        return send_in_sandbox


def _is_pdf(start: Message, path: str) -> bool:
    """Browsers show no PDF in a sandbox, and their viewers give it no access to the origin."""
    if start["status"] == 304:  # has no type; without a policy, the cached response keeps its own
        return path.lower().endswith(".pdf")
    types = [value for name, value in start["headers"] if name.lower() == b"content-type"]
    return types == [b"application/pdf"]


def _normalize(host: str) -> str:
    return host.strip().lower().removesuffix(":443").removesuffix(":80")
