"""The token that invites a standby, and the addresses at which the other store reaches this one."""

from __future__ import annotations

import base64
import socket
import zlib
from collections.abc import Mapping

import msgspec

from node.base.config.options import LOOPBACK_BY_WILDCARD
from node.base.config.settings import Settings
from node.base.config.volumes import LOCAL_HOST, format_host_port
from node.base.errors import CodedError
from node.cluster.state.topology import Topology
from node.runtime.network.own_address import choose_certified_name, find_default_interface_address
from node.runtime.network.tls import CertificateStore

MAX_URLS = 16  # enough to find a node that is up, and the token stays short
_FAMILY, _PREFIX, _JOIN_PREFIX = "hfstandby", "hfstandby1-", "hfjoin"
_CHECKSUM_BYTES = 4
_SOURCE = "`holdfast standby invite`"


class Invitation(msgspec.Struct, frozen=True, array_like=True):
    secret: bytes
    urls: tuple[str, ...]
    cluster_id: str

    def __repr__(self) -> str:
        return f"Invitation({self.cluster_id!r}, {self.urls})"


def encode_token(invitation: Invitation) -> str:
    data = msgspec.msgpack.encode(invitation)
    return _PREFIX + _encode_word(data + zlib.crc32(data).to_bytes(_CHECKSUM_BYTES))


def decode_token(text: str) -> Invitation:
    """Raises CodedError, which does not quote the token."""
    text = text.strip()
    if text.startswith(_JOIN_PREFIX):
        raise _invalid(f"This token adds a node to a cluster. A standby needs one from {_SOURCE}.")
    if not text.startswith(_FAMILY):
        raise _invalid(f"This is not a standby token. Run {_SOURCE} on the primary.")
    if len(text.split()) > 1:
        raise _invalid("The token contains a space or a line break. Copy it as one word.")
    if "-" in text and not text.startswith(_PREFIX):
        raise _invalid("The token is from a newer release. Upgrade this store.")
    try:
        data = base64.urlsafe_b64decode(text.removeprefix(_PREFIX) + "==")
        data, checksum = data[:-_CHECKSUM_BYTES], data[-_CHECKSUM_BYTES:]
        if zlib.crc32(data) != int.from_bytes(checksum):
            raise ValueError("wrong checksum")
        return msgspec.msgpack.decode(data, type=Invitation)
    except ValueError, msgspec.DecodeError:
        raise _invalid(
            f"The token is incomplete or mistyped. Copy all of it from {_SOURCE}."
        ) from None


def _encode_word(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def _invalid(message: str) -> CodedError:
    return CodedError("InvalidArgument", message)


def list_own_urls(
    settings: Settings,
    topology: Topology,
    peers: Mapping[str, str] | None = None,
    certificates: CertificateStore | None = None,
) -> tuple[str, ...]:
    """Returns HOLDFAST_S3_URL if it is set, and then the nodes' S3 URLs. `peers` has their peer addresses by id.

    Nodes do not know each other's S3 ports. They are assumed to be as far from the peer port as this node's is.
    """
    host, port = settings.s3_listen
    own_host, own_peer_port = _split_address(settings.configured_address)
    if host in LOOPBACK_BY_WILDCARD:
        host = own_host or find_default_interface_address() or socket.gethostname()
    addresses = [(choose_certified_name(host, certificates) if certificates else host, port)]
    for node in topology.nodes:
        other_host, peer_port = _split_address((peers or {}).get(node, node))
        if node != topology.me and other_host:
            addresses.append((other_host, port + peer_port - (own_peer_port or peer_port)))
    scheme = "https" if settings.tls else "http"
    urls = [f"{scheme}://{format_host_port(*each)}" for each in addresses if 0 < each[1] < 65536]
    return tuple(dict.fromkeys(filter(None, [settings.s3_url, *urls])))[:MAX_URLS]


def _split_address(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return (host.strip("[]"), int(port)) if port.isdecimal() and host != LOCAL_HOST else ("", 0)
