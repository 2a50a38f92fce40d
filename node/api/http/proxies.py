"""Determines a client's address and scheme, honoring X-Forwarded-* headers only from HOLDFAST_TRUSTED_PROXIES."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from sys import getsizeof
from typing import Any, NamedTuple

from iam.sized_cache import sized_cache
from node.api.http.asgi import TLS, Scope


class ClientOrigin(NamedTuple):
    """The client's address and scheme, as seen by the first trusted proxy or by this node."""

    address: str
    scheme: str  # "https" or "http"


def resolve_client_origin(scope: Mapping[str, Any], trusted: tuple[str, ...]) -> ClientOrigin:
    """Returns the origin of a request. Each trusted proxy is believed only about its own direct peer."""
    client = scope.get("client")
    address, scheme = str(client[0]) if client else "", scope["scheme"]
    if not trusted or not is_trusted_proxy(address, trusted):
        return ClientOrigin(address, scheme)
    hops = 1  # trusted proxies passed
    for candidate in reversed(_split_header_values(scope, b"x-forwarded-for")):
        try:
            ipaddress.ip_address(candidate)
        except ValueError:
            break
        address = candidate
        if not is_trusted_proxy(candidate, trusted):
            break
        hops += 1
    schemes = _split_header_values(scope, b"x-forwarded-proto")
    if schemes:  # either one entry per proxy, or only the first proxy's
        forwarded = schemes[-min(hops, len(schemes))]
        scheme = "https" if forwarded.lower() == "https" else "http"
    return ClientOrigin(address, scheme)


@sized_cache(4096, getsizeof, max_bytes=2**20)
def is_trusted_proxy(address: str, trusted: tuple[str, ...]) -> bool:
    try:
        found = ipaddress.ip_address(address)
        return any(found in ipaddress.ip_network(net, strict=False) for net in trusted)
    except ValueError:
        return False


def _split_header_values(scope: Mapping[str, Any], header: bytes) -> list[str]:
    return [
        part.strip()
        for name, value in scope["headers"]
        if name == header
        for part in value.decode("latin-1").split(",")
    ]


def resolve_tls_version(scope: Scope, client_ip: str) -> str:
    """Returns the client's TLS version, or "" if the client uses none or connects through a proxy."""
    address = scope.get("client")
    direct = address is not None and address[0] == client_ip
    return str(scope.get("extensions", {}).get(TLS, "")) if direct else ""
