"""Parses the URLs of webhooks and OpenID documents, and decides which of their redirects are safe to follow."""

from __future__ import annotations

from base64 import b64encode
from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import urljoin

from node.base.errors import Unavailable


@dataclass(frozen=True, slots=True)
class PostAddress:
    url: str  # percent-encoded, and without credentials
    origin: str
    host: str
    path: str  # without a final slash
    authorization: str  # the header for the URL's credentials, or ""

    def follow(self, location: str, *, any_host: bool = False) -> PostAddress | None:
        """Returns where a redirect leads, unless it drops TLS or, without `any_host`, leaves the host."""
        try:
            moved = parse_post_address(urljoin(self.url, location))
        except Unavailable, ValueError:
            return None
        keeps_tls = moved.url.startswith("https:") or self.url.startswith("http:")
        return moved if location and keeps_tls and (any_host or moved.host == self.host) else None


@lru_cache(maxsize=256)
def parse_post_address(url: str) -> PostAddress:
    """Raises Unavailable, without quoting the URL, because it may contain a password."""
    import httpx  # imported lazily because it takes 0.1 s

    try:
        parsed = httpx.URL(url)
        is_valid = parsed.scheme in ("http", "https") and parsed.host
    except httpx.InvalidURL, ValueError:
        is_valid = False
    if not is_valid:
        raise Unavailable("has an invalid address")
    origin = f"{parsed.scheme}://{parsed.netloc.decode()}"
    credentials = b64encode(f"{parsed.username}:{parsed.password}".encode()).decode()
    return PostAddress(
        url=origin + parsed.raw_path.decode(),
        origin=origin,
        host=parsed.host,
        path=parsed.path.rstrip("/"),
        authorization=f"Basic {credentials}" if parsed.username or parsed.password else "",
    )
