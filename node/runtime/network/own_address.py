"""Finds a host name or address at which other machines can reach this one."""

from __future__ import annotations

import contextlib
import fcntl
import ipaddress
import socket
import struct

from node.base.config.parsers import is_domain_name
from node.runtime.network.tls import CertificateStore
from node.runtime.system.file_systems import read_table

_SIOCGIFADDR = 0x8915


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def find_default_interface_address() -> str:
    for row in read_table("/proc/net/route"):
        if row[1:2] == ["00000000"]:
            with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as handle:
                found = fcntl.ioctl(handle, _SIOCGIFADDR, struct.pack("40s", row[0].encode()))
                return socket.inet_ntoa(found[20:24])
    return ""


def list_certified_names(certificates: CertificateStore) -> list[str]:
    from cryptography import x509  # imported late: nodes without TLS start faster

    extensions = x509.load_pem_x509_certificate(certificates.bundle.certificate).extensions
    lists = (e.value for e in extensions if isinstance(e.value, x509.SubjectAlternativeName))
    return [str(name.value) for each in lists for name in each]


def choose_certified_name(host: str, certificates: CertificateStore) -> str:
    """Peers verify the address against the certificate, which may list the names of all nodes."""
    names = list_certified_names(certificates)
    if host in names:
        return host
    names = [name for name in names if is_domain_name(name) and not _is_loopback(name)]
    own = [name for name in names if name.split(".")[0] == socket.gethostname().split(".")[0]]
    return next(iter(own or names), host)
