"""The credentials and requests of AWS's signature examples."""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import urlsplit

from iam.sigv4 import RequestParts

ACCESS_KEY = "AKIAIOSFODNN7EXAMPLE"
SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"


def parts_of(method: str, url: str, headers: Mapping[str, str]) -> RequestParts:
    split = urlsplit(url)
    raw = [(k.lower().encode(), v.encode()) for k, v in headers.items()]
    if not any(name == b"host" for name, _ in raw):
        raw.append((b"host", split.netloc.encode()))
    return RequestParts(method, split.path.encode(), split.query.encode(), raw)
