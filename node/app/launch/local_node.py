"""Lets commands find a node on their machine: its URLs, its certificate, and the root credentials that it chose.

The node listens on abstract Unix sockets (node.app.launch.local_sockets). Like its ports, they belong to one network
namespace and end with the process. The node sends no password, only the paths of its files, whose permissions decide
who can use them.

Any Unix user can bind such a name. A description therefore counts only if it comes from a trusted user, or from the
owner of the credentials that the command then uses.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import pwd
import re
import socket
import struct
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from node.base.config.minio_names import MINIO_DEFAULT
from node.base.limits import MAX_CONFIG_BYTES

SERVICE_USER = "holdfast"  # of the packages and the image
_PEER_CREDENTIALS = struct.Struct("iII")  # pid, uid, gid
_PORT_PREFIX = "holdfast-port-"


class NodeDescription(msgspec.Struct, frozen=True):
    """What a node sends. Older nodes and commands know only `user` and `drives`."""

    user: str  # the root user, unless its credentials are configured
    drives: tuple[str, ...] = ()  # that store its password; MinIO's default needs none
    s3: str = ""  # the URLs on this machine
    console: str = ""
    s3_host: str = ""  # of the listen address
    region: str = ""
    certificates: tuple[bytes, ...] = ()  # DER; during a renewal, the node's processes differ
    public_s3: str = ""  # the URL for other programs
    ca_file: str = ""  # that they must be told to trust


class LocalNode(msgspec.Struct, frozen=True):
    description: NodeDescription
    uid: int

    @property
    def is_trusted(self) -> bool:
        """Whether the node may direct requests with any credentials to its own URLs and certificate."""
        if self.uid in (0, os.geteuid()):
            return True
        with contextlib.suppress(KeyError):
            return self.uid == pwd.getpwnam(SERVICE_USER).pw_uid
        return False

    def read_credentials(self) -> tuple[str, str] | None:
        """Returns the root user and password, if the node chose them and this Unix user can read them."""
        user, drives = self.description.user, self.description.drives
        if not drives:
            return (user, user) if user == MINIO_DEFAULT else None
        from node.app.launch.folder_threads import run_on_each_folder
        from node.app.launch.secrets_file import CopyState, SecretsCopy, read_copies

        def is_usable(copy: SecretsCopy) -> bool:
            with contextlib.suppress(OSError):
                return (
                    copy.state >= CopyState.UNCHECKED
                    and copy.values.get("root_user") == user
                    # The sender must not be able to point at another user's file.
                    and self.uid in (os.geteuid(), copy.path.stat().st_uid)
                )
            return False

        def read_password(drive: str) -> str | None:
            usable = filter(is_usable, read_copies(drive))
            return next((copy.values.get("root_password") for copy in usable), None)

        for drive in drives:  # in the node's order, and past any drive that hangs
            if password := run_on_each_folder([drive], read_password).get(drive):
                return user, password
        return None


def find_node_by_urls(s3: str, console: str, timeout_s: float) -> LocalNode | None:
    """Returns the node with exactly these hosts and ports, which may use HTTPS where the URLs do not."""
    given = (_pin_localhost(s3), _pin_localhost(console))
    secure = (_use_https(given[0]), _use_https(given[1]))
    for urls in dict.fromkeys((given, secure)):
        if node := _query(format_url_socket_name(*urls), timeout_s):
            # The URLs come from the name, so that an untrusted sender cannot choose them.
            found = msgspec.structs.replace(node.description, s3=urls[0], console=urls[1])
            return LocalNode(found, node.uid)
    return None


def find_node_by_port(port: int, timeout_s: float) -> LocalNode | None:
    """Returns a trusted node with this S3 port, on whichever address."""
    node = _query(format_port_socket_name(port), timeout_s)
    return node if node and node.is_trusted else None


def find_trusted_node(s3: str, console: str | None, timeout_s: float) -> LocalNode | None:
    """Returns the node to which these URLs lead, under any name or address of this machine."""
    node = find_node_by_port(get_port(s3), timeout_s)
    if node is None:
        return None
    own = node.description
    if s3.startswith("https:") and not own.s3.startswith("https:"):
        return None  # a request for HTTPS is never sent in plain text
    if not _leads_to(s3, own.s3_host):
        return None
    if console and not (get_port(console) == get_port(own.console) and _leads_to(console, "")):
        return None
    return node


def list_node_ports() -> list[int]:
    """Returns the S3 ports that nodes on this machine claim, for use in a hint."""
    try:
        sockets = Path("/proc/net/unix").read_text(errors="replace")
    except OSError:
        return []
    return sorted(set(map(int, re.findall(rf"@{_PORT_PREFIX}(\d{{1,5}})$", sockets, re.MULTILINE))))


def get_port(url: str) -> int:
    parts = urlsplit(url)
    return parts.port or (443 if parts.scheme == "https" else 80)


def format_url_socket_name(s3: str, console: str) -> str:
    urls = _pin_localhost(f"{s3} {console}")
    return f"\0holdfast-{hashlib.sha256(os.fsencode(urls)).hexdigest()}"


def format_port_socket_name(port: int) -> str:
    return f"\0{_PORT_PREFIX}{port}"


def get_peer_uid(connection: socket.socket) -> int:
    data = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
    return int(_PEER_CREDENTIALS.unpack(data)[1])


def _query(name: str, timeout_s: float) -> LocalNode | None:
    try:
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as response:
            connection.settimeout(timeout_s)
            connection.connect(name)
            uid = get_peer_uid(connection)
            data = response.read(MAX_CONFIG_BYTES)
        return LocalNode(msgspec.msgpack.decode(data, type=NodeDescription), uid)
    except OSError, msgspec.DecodeError:
        return None


def _pin_localhost(url: str) -> str:
    """Replaces the name with the node's address, because another program may have the same port on ::1."""
    return url.replace("://localhost:", "://127.0.0.1:")


def _use_https(url: str) -> str:
    return url.replace("http://", "https://", 1)


def _leads_to(url: str, listen_host: str) -> bool:
    """Returns whether the URL's host is on this machine, and reaches a server that listens on `listen_host`."""
    addresses = _resolve(urlsplit(url).hostname or "")
    if listen_host not in ("", "0.0.0.0", "::"):
        return not addresses.isdisjoint(_resolve(listen_host))
    families = {"0.0.0.0": (False,), "::": (True,)}.get(listen_host, (False, True))
    # A name with the addresses of several nodes is not this node's.
    return any((":" in each) in families for each in addresses) and all(map(_is_own, addresses))


def _resolve(host: str) -> set[str]:
    try:
        return {str(each[4][0]) for each in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)}
    except OSError, UnicodeError:
        return set()


def _is_own(address: str) -> bool:
    """Asks the routing table, and sends nothing. A machine reaches its own address from that same address."""
    if address.startswith("127.") or address == "::1":
        return True
    try:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as route:
            route.connect((address, 1))
            return bool(route.getsockname()[0] == address)
    except OSError:
        return False
