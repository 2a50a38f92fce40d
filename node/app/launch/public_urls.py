"""Chooses the URLs that a node recommends to other programs, which check the name in its certificate."""

from __future__ import annotations

import os
from dataclasses import dataclass
from urllib.parse import urlsplit

from node.base.config.options import LOOPBACK_BY_WILDCARD, Address, build_local_url
from node.base.config.settings import Settings
from node.runtime.network.own_address import choose_certified_name, list_certified_names
from node.runtime.network.tls import CertificateStore


@dataclass(frozen=True, slots=True)
class PublicUrls:
    """`ca_file` is set if S3 clients must be told to trust it."""

    s3: str
    console: str
    ca_file: str = ""


def find_public_urls(settings: Settings, certificates: CertificateStore | None) -> PublicUrls:
    s3 = settings.s3_url or _build_url(settings.s3_listen, certificates)
    console = settings.console_url or _build_url(settings.console_listen, certificates)
    if certificates is None or urlsplit(s3).port != settings.s3_listen[1]:
        return PublicUrls(s3, console)  # a proxy has its own certificate
    files = certificates.files
    ca_file = files.ca or (files.certificate if certificates.includes_own_root() else "")
    return PublicUrls(s3, console, ca_file and os.path.abspath(ca_file))


def _build_url(listen: Address, certificates: CertificateStore | None) -> str:
    if certificates is None:
        return build_local_url(listen, tls=False)
    host, port = listen
    names = list_certified_names(certificates)
    if host not in names:
        loopback = "localhost" if "localhost" in names else ""
        host = choose_certified_name("", certificates) or loopback or host
    return build_local_url((LOOPBACK_BY_WILDCARD.get(host, host), port), tls=True)
