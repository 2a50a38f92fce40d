"""Hides credentials in what a signature error shows of a request.

The reader of an error need not be the author of all its headers: browsers and proxies add their own, and a script can
name any of them as signed.
"""

from __future__ import annotations

import re

HIDDEN = "[hidden]"

# A proxy can put a secret into any header, so only those that S3 defines are shown.
_S3_HEADER = re.compile(
    r"(x-amz|amz-sdk|content|accept|if)(-.*)?|host|date|range|expect|expires|cache-control|user-agent"
    r"|transfer-encoding"
)
_SECRET_NAME = re.compile(r"auth|signature|token|secret|passw|cookie|mfa|key$", re.IGNORECASE)


def is_secret_header(name: str) -> bool:
    return not _S3_HEADER.fullmatch(name) or is_secret_field(name)


def is_secret_field(name: str) -> bool:
    """Judges the name of a query parameter or a form field."""
    return name not in ("key", "continuation-token") and bool(_SECRET_NAME.search(name))


def hide_secret_parameters(canonical_query: str) -> str:
    return "&".join(
        f"{name}={HIDDEN}" if is_secret_field(name) else pair
        for pair in canonical_query.split("&")
        for name in (pair.partition("=")[0],)
    )
