"""Lets commands on a node's machine find the root credentials that the node chose itself.

The node listens on an abstract Unix socket that is named after its two URLs. Like its ports, the socket belongs to one
network namespace and ends with the process, so a command finds it only if it addresses that running node. The node
sends no password, only the paths of its files, whose permissions decide who can use them.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import socket
import struct
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from node.app.launch.folders import run_on_each_folder
from node.app.launch.secrets_file import CopyState, SecretsCopy, read_copies
from node.app.launch.stored_secrets import MINIO_DEFAULT
from node.base.config.options import Secret
from node.base.limits import MAX_CONFIG_BYTES

if TYPE_CHECKING:  # every command imports this module, and only `serve` needs that one
    from node.app.launch.prepare import Launch

_TIMEOUT_S = 10.0
_PEER_CREDENTIALS = struct.Struct("iII")  # pid, uid, gid


class CredentialLocation(msgspec.Struct, frozen=True):
    """The root user, and the drives that store its password. MinIO's default credentials need no drives."""

    user: str
    drives: tuple[str, ...] = ()


async def serve_credential_location(
    launch: Launch, s3: str, console: str, list_drives: Callable[[], tuple[str, ...]]
) -> asyncio.Server | None:
    """Starts to send the location, if there is one, to processes of this user and of root. Raises OSError."""
    settings = launch.settings
    is_default = settings.root_user == settings.root_password.value == MINIO_DEFAULT
    if not (launch.credentials_file or is_default):
        return None

    def respond(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if _get_peer_uid(writer.get_extra_info("socket")) in (0, os.geteuid()):
            drives = (
                (*settings.local_drive_paths, *list_drives()) if launch.credentials_file else ()
            )
            location = CredentialLocation(settings.root_user, tuple(dict.fromkeys(drives)))
            writer.write(msgspec.msgpack.encode(location))
        writer.close()

    return await asyncio.start_unix_server(respond, _socket_name(s3, console))


def find_local_credentials(s3: str, console: str) -> tuple[str, Secret] | None:
    """Returns the root user and password of the local node with exactly these URLs, if this user can read them."""
    try:
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as response:
            connection.settimeout(_TIMEOUT_S)
            connection.connect(_socket_name(s3, console))
            node_uid = _get_peer_uid(connection)
            data = response.read(MAX_CONFIG_BYTES)
        location = msgspec.msgpack.decode(data, type=CredentialLocation)
    except (OSError, msgspec.DecodeError):
        return None
    if location == CredentialLocation(MINIO_DEFAULT):
        return MINIO_DEFAULT, Secret(MINIO_DEFAULT)

    def is_usable(copy: SecretsCopy) -> bool:
        with contextlib.suppress(OSError):
            return (
                copy.state >= CopyState.UNCHECKED
                and copy.values.get("root_user") == location.user
                # Any user can bind the name, and must not be able to point at another user's file.
                and node_uid in (os.geteuid(), copy.path.stat().st_uid)
            )
        return False

    def read_password(drive: str) -> str | None:
        usable = filter(is_usable, read_copies(drive))
        return next((copy.values.get("root_password") for copy in usable), None)

    for drive in location.drives:  # in the node's order, and past any drive that hangs
        if password := run_on_each_folder([drive], read_password).get(drive):
            return location.user, Secret(password)
    return None


def _socket_name(s3: str, console: str) -> str:
    urls = f"{s3} {console}".replace("://localhost:", "://127.0.0.1:")
    return f"\0holdfast-{hashlib.sha256(os.fsencode(urls)).hexdigest()}"


def _get_peer_uid(connection: socket.socket) -> int:
    data = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
    return int(_PEER_CREDENTIALS.unpack(data)[1])
