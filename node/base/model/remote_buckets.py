"""Identifies a bucket at a remote target, and names the account that it belongs to (decision 0074)."""

from __future__ import annotations

import ipaddress
import re
from contextlib import suppress

import msgspec

_ENDPOINT = re.compile(r"(https?)://(.*?)(?::([0-9]{1,5}))?")
_DEFAULT_PORTS = {"http": 80, "https": 443}
# A bucket has one name at all of AWS's regional, dual-stack and FIPS endpoints.
_AWS = re.compile(r"(?:.+\.)?s3(?:[.-].+)?\.(amazonaws\.com(?:\.cn)?)")


class RemoteClaim(msgspec.Struct, frozen=True):
    """The stored owner of a remote bucket. An account is given by its name, and the default account as "root"."""

    bucket: str
    server: str  # see `identify_server`
    target: str  # so that the claim follows a target to a new address
    owner: str
    # The additional accounts that have had rules for it. The buckets of a removed account pass to the default
    # account, but their rules must neither gain its destinations nor lose their own.
    accounts: tuple[str, ...] = ()


def identify_server(endpoint: str) -> str:
    """Returns the same text for different spellings of an endpoint. Names are not resolved: their addresses change."""
    match = _ENDPOINT.fullmatch(endpoint.lower())
    assert match is not None
    scheme, host, port = match.groups()
    host = host.strip("[]").removesuffix(".")
    with suppress(ValueError):
        address = ipaddress.ip_address(host)
        address = getattr(address, "ipv4_mapped", None) or address
        host = "localhost" if str(address) in ("127.0.0.1", "::1") else str(address)
    if aws := _AWS.fullmatch(host):
        host = aws[1]
    return host if not port or int(port) == _DEFAULT_PORTS[scheme] else f"{host} {int(port)}"
