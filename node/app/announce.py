"""Finishes a node's start: records its URL, waits until it is ready, and tells the operator how to use it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
from importlib.metadata import version
from pathlib import Path

from iam.entities import ROOT
from node.app.launch.banner import describe_tolerance, format_banner
from node.app.launch.local_sockets import serve_description
from node.app.launch.minio_folders import find_bucket_folders
from node.app.launch.prepare import Launch
from node.app.launch.public_urls import find_public_urls
from node.app.storage_node import Node
from node.base.config.options import build_local_url
from node.base.errors import BucketAlreadyExists, HoldfastError
from node.runtime.observe.log import is_text_format
from node.runtime.system.file_systems import group_by_disk, list_folders_in_memory

_FIRST_POLL_S, _LONGEST_POLL_S = 0.01, 1.0
_CREATE_BUCKET_S = 20.0
_HINT_AFTER_S = 10.0


async def announce(launch: Launch, node: Node) -> None:
    """Runs beside the node, which cancels it at shutdown. A failure here must not stop the node."""
    settings = node.core.settings
    s3_url = build_local_url(settings.s3_listen, tls=settings.tls is not None)
    console_url = build_local_url(settings.console_listen, tls=settings.tls is not None)
    if settings.url_file:
        try:
            await node.core.machine.files.run(
                _write_url_file, Path(settings.url_file), f"{s3_url}\n{console_url}\n"
            )
        except OSError as error:
            node.core.log.warning("URL file cannot be written", reason=str(error))
    with contextlib.ExitStack() as cleanup:
        try:
            certificates = node.core.machine.certificates
            await serve_description(launch, certificates, lambda: node.core.drive_paths, cleanup)
        except OSError as error:
            node.core.log.warning("local commands cannot find this node", reason=str(error))
        if len(node.core.node_names) == 1:
            await _announce_single_node(launch, node, s3_url, console_url)
        await asyncio.Event().wait()  # keeps the server open until shutdown


async def _announce_single_node(launch: Launch, node: Node, s3_url: str, console_url: str) -> None:
    settings = node.core.settings
    await wait_until_ready(node)
    if launch.is_minio_start:
        await _create_buckets_from_folders(node)
    views = node.require_engine().cluster.views
    codes = {view.geometry for view in views}
    paths = sorted({slot.path for view in views for slot in view.slots})  # spares add no tolerance
    disks = await node.core.machine.files.run(group_by_disk, tuple(paths))
    in_memory = await node.core.machine.files.run(list_folders_in_memory, tuple(paths))
    if is_text_format(settings.log_format, sys.stderr):
        urls = find_public_urls(settings, node.core.machine.certificates)
        _print(format_banner(launch, version("holdfast"), codes, disks, in_memory, urls))
        return
    node.core.log.info(
        "node ready",
        s3=s3_url,
        console=console_url,
        tolerates=describe_tolerance(codes, disks, in_memory),
        compatibility="minio" if settings.minio_compatible else "aws",
    )
    if launch.is_first_start and launch.credentials_file:
        # This bypasses the logger, whose lines `holdfast logs` and support bundles repeat.
        line = {
            "level": "warning",
            "event": "root credentials generated; they are not shown again",
            "root_user": settings.root_user,
            "root_password": settings.root_password.value,
            "file": launch.credentials_file,
        }
        _print(json.dumps(line) + "\n")


def _write_url_file(path: Path, text: str) -> None:
    path.write_text(text)
    with contextlib.suppress(OSError):
        path.chmod(0o644)  # it has no secret, and a health check may run as another user


async def wait_until_ready(node: Node) -> None:
    """Waits without a limit, as the node does for its drives. The node logs what it is waiting for."""
    started = node.core.clock.monotonic()
    needs_hint = is_text_format(node.core.settings.log_format, sys.stderr)
    while not node.health.check_write_ready()[0]:
        waited = node.core.clock.monotonic() - started
        if needs_hint and waited > _HINT_AFTER_S:
            needs_hint = False
            _print(
                "\nHoldfast is running, but does not accept writes yet. "
                "To see why, run `holdfast status` in another terminal.\n\n"
            )
        await node.core.clock.sleep(min(max(_FIRST_POLL_S, waited / 50), _LONGEST_POLL_S))


async def _create_buckets_from_folders(node: Node) -> None:
    """Replaces each empty folder in a drive with a bucket. Compose files for MinIO create buckets with mkdir."""
    engine = node.require_engine()
    for path in node.core.settings.local_drive_paths:
        try:
            for folder in await node.core.machine.files.run(find_bucket_folders, path):
                name = os.path.basename(folder)
                deadline = node.core.clock.monotonic() + _CREATE_BUCKET_S
                await engine.write_gate.admit(deadline)
                with contextlib.suppress(BucketAlreadyExists):
                    await engine.objects.create_bucket(name, ROOT.owner, deadline=deadline)
                    node.core.log.info("bucket created from an empty folder", bucket=name)
                await node.core.machine.files.run(os.rmdir, folder)
        except (OSError, HoldfastError) as error:
            node.core.log.warning(
                "folders were not turned into buckets", drive=path, reason=str(error)
            )


def _print(text: str) -> None:
    with contextlib.suppress(OSError, ValueError):  # as in node.runtime.observe.log
        sys.stderr.write(text)
        sys.stderr.flush()
