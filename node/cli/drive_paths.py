"""Completes the drive that a user names: makes a relative path absolute, and finds its node."""

from __future__ import annotations

import os
import posixpath
import re
from urllib.parse import urlsplit

from node.base.config.minio_arguments import is_local_host
from node.base.errors import ConfigError
from node.cli import responses
from node.cli.admin_requests import AdminApi

_DRIVE_ID = re.compile(r"[0-9a-fA-F-]{8,}")


def resolve_drive(api: AdminApi, text: str, *, may_be_id: bool = False) -> str:
    """Returns NODE:PATH for a relative path, and any other text unchanged. Raises ConfigError."""
    first, slash, _ = text.partition("/")
    if not first or ":" in first or (may_be_id and _DRIVE_ID.fullmatch(text)):
        return text
    is_explicit = first in (".", "..") or not slash
    if not is_explicit and not os.path.lexists(first):
        return text  # NODE/PATH
    status = _fetch_status(api)
    if not is_explicit and _match_nodes(status, first):
        return text
    path = os.path.abspath(text)
    if not _runs_on_this_machine(api, status, path):
        raise ConfigError(
            f"{text!r} is a relative path, but the node runs on another machine or in a container. "
            "Give the absolute path that the node sees, as in /mnt/disk2 or node2:/mnt/disk2."
        )
    return f"{status.node}:{path}"


def locate_drive(api: AdminApi, text: str) -> tuple[str, str]:
    """Returns the name of the node and the absolute path of an existing drive. Raises ConfigError."""
    name, slash, rest = resolve_drive(api, text).partition("/")
    if not slash or re.search(r":[^:\]]*[^0-9:\]][^:\]]*$", name):
        raise ConfigError(
            f"{text!r} is not a drive. Give its path, as in /mnt/disk2 or node2:/mnt/disk2."
        )
    name, path = name.rstrip(":").lower(), posixpath.normpath(f"/{rest.lstrip('/')}")
    if re.search(r":[0-9]+$", name):
        return name, path
    status = _fetch_status(api)
    nodes = _match_nodes(status, name) if name else list(status.nodes)
    if len(nodes) > 1:
        # An offline node may not report its drives, so it may have this one too.
        nodes = [n for n in nodes if not n.drives or any(drive.path == path for drive in n.drives)]
    if not nodes:
        raise ConfigError(f"there is no drive {text}. `holdfast drive list` shows the drives.")
    if len(nodes) > 1:
        raise ConfigError(
            f"{path} could be on {', '.join(node.name for node in nodes)}. "
            f"Name the node, as in {nodes[0].name}:{path}."
        )
    return nodes[0].name, path


def _fetch_status(api: AdminApi) -> responses.ClusterStatus:
    return api.fetch(responses.ClusterStatus, "GET", "/cluster")


def _match_nodes(status: responses.ClusterStatus, host: str) -> list[responses.Node]:
    wanted = host.strip("[]").lower()
    return [n for n in status.nodes if wanted in (_get_host(n.name), _get_host(n.address))]


def _get_host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


def _runs_on_this_machine(api: AdminApi, status: responses.ClusterStatus, path: str) -> bool:
    """A local port can lead to a proxy, a container or a tunnel, so the node's drives must be here too."""
    node = next((node for node in status.nodes if node.name == status.node), None)
    if node is None or not is_local_host(urlsplit(api.config.console).hostname or ""):
        return False
    if len(status.nodes) > 1 and not is_local_host(_get_host(node.address or node.name)):
        return False
    return any(drive.path == path or os.path.isdir(drive.path) for drive in node.drives)
