"""Makes Apprise follow only the HTTP redirects that can deliver a message.

Apprise sends with Requests, which follows every redirect, and takes a final 200 for success. A proxy's login page
also responds with 200.
"""

from __future__ import annotations

from typing import Any
from urllib.parse import SplitResult, parse_qsl, urlsplit

from requests import PreparedRequest, RequestException, Response, Session

_MAX_REDIRECTS = 5


class RedirectRefused(RequestException):
    """The text omits the new address, because a login page's address usually contains the original one."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(
            f"HTTP status {status} redirects {reason} (use the final URL, or exempt it from the proxy's login)"
        )


def restrict_redirects() -> None:
    """Changes Requests for the whole process, because Apprise's services accept no session."""
    send = Session.send

    def send_and_follow(self: Session, request: PreparedRequest, **options: Any) -> Response:
        if request.method == "GET" and _path(request).startswith("/.well-known/"):
            return send(self, request, **options)  # Matrix finds its server so, without a secret
        if not options.pop("allow_redirects", True):
            return send(self, request, allow_redirects=False, **options)
        current, status = request, 0
        for _ in range(1 + _MAX_REDIRECTS):
            response = send(self, current, allow_redirects=False, **options)
            if response.next is None:
                if _path(current) != _path(request) and _is_web_page(response):
                    raise RedirectRefused(status, "to a web page")
                return response
            status = response.status_code
            if reason := _find_objection(current, response.next):
                raise RedirectRefused(status, reason)
            current = response.next
        raise RedirectRefused(status, "too often")

    Session.send = send_and_follow  # type: ignore[method-assign]


def _find_objection(sent: PreparedRequest, following: PreparedRequest) -> str:
    """Returns why `following` would lose the message or disclose its tokens, or ""."""
    old, new = urlsplit(sent.url or ""), urlsplit(following.url or "")
    if new.hostname != old.hostname:
        return "to another host"
    if new.scheme not in (old.scheme, "https"):
        return "to an address without TLS"
    if new.scheme == old.scheme and _get_port(new) != _get_port(old):
        return "to another port"  # a service's token may be in any header
    # Without a body, the message is in the query.
    loses_query = not sent.body and not set(parse_qsl(old.query)) <= set(parse_qsl(new.query))
    if following.method != sent.method or following.body != sent.body or loses_query:
        return "without the message"
    return ""


def _get_port(url: SplitResult) -> int:
    return url.port or (443 if url.scheme == "https" else 80)


def _path(request: PreparedRequest) -> str:
    return urlsplit(request.url or "").path.rstrip("/")


def _is_web_page(response: Response) -> bool:
    return bool(response.content) and "html" in response.headers.get("content-type", "html").lower()
