"""Chooses the address at which other nodes reach a node that was started without a volume list."""

from __future__ import annotations

import contextlib
import ipaddress
import socket

from node.base.config.options import (
    LOOPBACK_BY_WILDCARD,
    parse_listen_address,
)
from node.base.config.parsers import is_domain_name
from node.base.config.settings import Settings
from node.base.config.volumes import LOCAL_HOST, format_host_port
from node.runtime.network.own_address import choose_certified_name, find_default_interface_address
from node.runtime.network.tls import CertificateStore


def choose_peer_address(given: str, settings: Settings, peer_tls: CertificateStore | None) -> str:
    """Validates the operator's choice, or returns the default. Raises ValueError."""
    if not given:
        host, port = settings.peer_listen
        if not port:  # it is not configured
            host, port = settings.s3_listen[0], settings.s3_listen[1] + 2
        if host in LOOPBACK_BY_WILDCARD:
            host = find_default_interface_address() or socket.gethostname()
        given = format_host_port(choose_certified_name(host, peer_tls) if peer_tls else host, port)
    with contextlib.suppress(ValueError):
        host, port = parse_listen_address(given.lower())
        is_valid = is_domain_name(host) or ipaddress.ip_address(host)
        if is_valid and host not in (*LOOPBACK_BY_WILDCARD, LOCAL_HOST):
            return format_host_port(host, port)
    raise ValueError(f"{given!r} is not an address that other nodes can use, such as node1:9002")
