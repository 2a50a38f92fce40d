"""The URL at which a proxy publishes the console, and its path."""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from node.base.config.redaction import strip_url_credentials

# The first segments of the console's own paths. They tell whether a proxy has removed the base path.
CONSOLE_SEGMENTS = frozenset(
    """
    accounts admin alerts api buckets cluster groups jobs keys layout load locks login logs manual migrations minio
    oauth_callback policies roles static unreadable uploads users
    """.split()  # noqa: SIM905
)
_UNAMBIGUOUS = ("admin", "minio")  # what follows them in the console's paths is not in that set


def parse_console_url(text: str) -> str:
    """Returns the URL without a slash at the end."""
    match = re.fullmatch(r"https?://[^/\s?#@]+((?:/[\w~-][\w.~-]*)*)/*", text, re.ASCII)
    if match is None:
        raise ValueError(
            f"{strip_url_credentials(text)!r} is not a console URL; "
            "use https://host/path, with letters, digits and ._~- in the path"
        )
    first = match[1][1:].partition("/")[0]
    if first in CONSOLE_SEGMENTS and first not in _UNAMBIGUOUS:
        raise ValueError(f"/{first} is a path of the console itself; use another, such as /ui")
    return text.rstrip("/")


def get_base_path(console_url: str | None) -> str:
    """Returns a path such as "/ui", or "" if the console is at the root."""
    return urlsplit(console_url or "").path
