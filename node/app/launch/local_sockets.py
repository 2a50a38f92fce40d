"""Describes a running node to the commands on its machine. node.app.launch.local_node explains the protocol."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable

import msgspec

from node.app.launch.local_node import (
    NodeDescription,
    format_port_socket_name,
    format_url_socket_name,
    get_peer_uid,
)
from node.app.launch.prepare import Launch
from node.app.launch.public_urls import find_public_urls
from node.base.config.minio_names import MINIO_DEFAULT
from node.base.config.options import build_local_url
from node.runtime.network.tls import CertificateStore


async def serve_description(
    launch: Launch,
    certificates: CertificateStore | None,
    list_drives: Callable[[], tuple[str, ...]],
    cleanup: contextlib.ExitStack,
) -> None:
    """Serves until `cleanup` closes. Only this Unix user and root learn where the credentials are. Raises OSError."""
    settings = launch.settings
    s3 = build_local_url(settings.s3_listen, tls=settings.tls is not None)
    console = build_local_url(settings.console_listen, tls=settings.tls is not None)
    is_default = settings.root_user == settings.root_password.value == MINIO_DEFAULT

    async def respond(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            is_owner = get_peer_uid(writer.get_extra_info("socket")) in (0, os.geteuid())
            is_stored = is_owner and bool(launch.credentials_file)
            drives = (*settings.local_drive_paths, *list_drives()) if is_stored else ()
            public = find_public_urls(settings, certificates)
            description = NodeDescription(
                user=settings.root_user if is_stored or (is_owner and is_default) else "",
                drives=tuple(dict.fromkeys(drives)),
                s3=s3,
                console=console,
                s3_host=settings.s3_listen[0],
                region=settings.region,
                certificates=await certificates.list_possibly_served() if certificates else (),
                public_s3=public.s3,
                ca_file=public.ca_file,
            )
            writer.write(msgspec.msgpack.encode(description))

    with contextlib.suppress(OSError):  # another node may have the same port on another address
        name = format_port_socket_name(settings.s3_listen[1])
        cleanup.callback((await asyncio.start_unix_server(respond, name)).close)
    name = format_url_socket_name(s3, console)
    cleanup.callback((await asyncio.start_unix_server(respond, name)).close)
