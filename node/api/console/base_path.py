"""Serves the console below the path of HOLDFAST_CONSOLE_URL, whether or not a proxy removes that path.

Routes and redirects are written without the base path. Templates add it as `base`, and scripts with `consoleUrl`.
"""

from __future__ import annotations

from urllib.parse import urlsplit

from node.api.http.asgi import Message, Send
from node.base.config.console_url import CONSOLE_SEGMENTS


def remove_base_path(path: str, base: str) -> str:
    """Returns the route's path. A base such as /admin is also the start of routes, which stay unchanged."""
    if not f"{path}/".startswith(f"{base}/"):
        return path
    rest = path.removeprefix(base) or "/"
    return rest if rest == "/" or rest.split("/")[1] in CONSOLE_SEGMENTS else path


def add_base_path_to_redirects(send: Send, base: str) -> Send:
    async def send_with_base(message: Message) -> None:
        if message["type"] == "http.response.start" and 300 <= message["status"] < 400:
            headers = [
                (name, _add_base(value, base, message["status"]) if name == b"location" else value)
                for name, value in message["headers"]
            ]
            message = {**message, "headers": headers}
        await send(message)

    return send_with_base


def _add_base(location: bytes, base: str, status: int) -> bytes:
    if status == 307:  # the router removes a trailing slash with an absolute URL
        location = urlsplit(location)._replace(scheme=b"", netloc=b"").geturl()
    return base.encode() + location if location.startswith(b"/") else location
