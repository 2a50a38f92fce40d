"""Tests that only the listed modules use the I/O ports, so that all I/O goes through a guard.

import-linter cannot check this, because all ports are in one module.
"""

from __future__ import annotations

import ast
import re
from pathlib import Path

from tests import ROOT

NODE = ROOT / "node"
PORTS = {"node.runtime.interfaces", "node.cluster.drives.dispatcher", "node.runtime"}
IMPLEMENTATIONS = ("node.runtime.drive_", "node.cluster.rpc.transport.")
# The users of each port. node.app.machine, compose and process only inject the implementations.
USERS = {
    "PeerTransport": {
        "node.cluster.rpc.client",
        "node.cluster.rpc.link",
        "node.app.machine",
        # These send single messages to addresses that are not peers yet, each with its own timeout.
        "node.cluster.rpc.probes",
        "node.app.joining.protocol",
    },
    "PeerConnection": {"node.cluster.rpc.link"},
    "PeerStream": {
        "node.cluster.rpc.link",
        "node.cluster.rpc.shard_transfer",
        "node.cluster.rpc.server",
        "node.app.machine",
    },
    "Drive": set(),
    "DriveProcessClient": {
        "node.app.machine",
        "node.app.core",
        "node.app.storage_node",
        "node.app.process",
    },
}


def module_of(path: Path) -> str:
    return ".".join(path.relative_to(NODE.parent).with_suffix("").parts)


def test_only_listed_modules_use_the_io_ports() -> None:
    for path in NODE.rglob("*.py"):
        module, source = module_of(path), path.read_text()
        if module.startswith(IMPLEMENTATIONS):
            continue
        forbidden = {port for port, users in USERS.items() if module not in users}
        if forbidden.isdisjoint(re.findall(r"\w+", source)):
            continue  # much faster than parsing
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.ImportFrom) and node.module in PORTS:
                assert not forbidden & {alias.name for alias in node.names}, module
            if isinstance(node, ast.Attribute) and node.attr in forbidden:
                assert ast.unparse(node.value) != "interfaces", (module, node.attr)
