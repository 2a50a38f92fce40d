"""Builds the URLs that commands print for other programs and people."""

from __future__ import annotations

import ipaddress
from urllib.parse import quote, urlsplit

from node.cli.terminal_output import print_line


def build_object_path(bucket: str, key: str) -> str:
    return f"/{bucket}/{quote(key)}"


def warn_if_local(url: str) -> None:
    host = urlsplit(url).hostname or ""
    try:
        address = ipaddress.ip_address(host)
        is_local = address.is_loopback or address.is_unspecified
    except ValueError:
        is_local = host == "localhost"
    if is_local:
        # With HTTPS, this is the fallback for a certificate that has only wildcard names.
        condition = ", and only if the certificate names it" * url.startswith("https:")
        print_line(
            f"Note: {host} works only on this machine{condition}. For other machines, set HOLDFAST_S3_URL to the "
            "address at which they reach Holdfast.",
            err=True,
        )
