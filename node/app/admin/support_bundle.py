"""Builds a node's support bundle (`holdfast support`), with secrets redacted.

Settings and named log fields already mask secrets. A library's message may still contain one, so every file is also
searched for every configured secret.
"""

from __future__ import annotations

import json
import os
import platform
from collections.abc import Iterator
from dataclasses import fields
from importlib.metadata import distributions, version
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

import msgspec

from node.app.status.interfaces import NodeStatusSource
from node.base.config.ldap import LdapConfig
from node.base.config.openid_providers import SignOnProvider
from node.base.config.options import Secret
from node.base.config.settings import Settings
from node.base.limits import RECENT_LOG_LINES
from node.runtime.observe.log import HIDDEN, recent

_SHORTEST = 6  # shorter URL parts are not secret and would match ordinary text


class SupportBundleRequest(msgspec.Struct, array_like=True, frozen=True, tag=8):
    """Requests a node's `SupportBundle`."""


class SupportBundle(msgspec.Struct, array_like=True, frozen=True):
    """A node's diagnostic files (configuration, health, metrics, logs), by file name."""

    files: dict[str, str]


def build_support_bundle(node: NodeStatusSource) -> SupportBundle:
    """Returns this node's support bundle. It is also available during cluster bootstrap."""
    lines, _ = recent.read_page(None, lambda _line: True, RECENT_LOG_LINES)
    requests, _ = node.core.trace.read_page(None, lambda _request: True, RECENT_LOG_LINES)
    health = {
        "live": node.health.check_live(),
        "ready": node.health.check_read_ready(),
        "ready/write": node.health.check_write_ready(),
        "cluster": node.health.check_cluster_write_quorum(maintenance=False),
        "cluster?maintenance=true": node.health.check_cluster_write_quorum(maintenance=True),
    }
    config = [
        {"name": name, "value": value, "origin": origin}
        for name, value, origin in node.core.settings.shown
    ]
    checks = {name: {"ok": ok, **details} for name, (ok, details) in health.items()}
    files = {
        "config.json": _format_json(config),
        "health.json": _format_json(checks),
        "metrics.txt": node.core.metrics.render().decode(),
        "log.jsonl": "".join(f"{line.decode(errors='replace')}\n" for line in lines),
        # The details that `mc admin trace` records name objects, which a bundle does not reveal.
        "trace.jsonl": "".join(
            f"{json.dumps(msgspec.structs.asdict(each) | {'details': None})}\n" for each in requests
        ),
        "machine.json": _format_json(_collect_system_info(node.core.drive_paths)),
    }
    secrets = sorted(_secrets_in_all_encodings(node.core.settings), key=len, reverse=True)
    return SupportBundle({name: _redact_secrets(secrets, text) for name, text in files.items()})


def _format_json(value: object) -> str:
    return json.dumps(value, indent=2, default=str) + "\n"


# ---- secrets -----------------------------------------------------------------------------------------
def _redact_secrets(secrets: list[str], text: str) -> str:
    for secret in secrets:
        text = text.replace(secret, HIDDEN)
    return text


def _secrets_in_all_encodings(settings: Settings) -> set[str]:
    """Returns every configured secret in plain, JSON-escaped and URL-encoded form."""
    found = set()
    for secret in _find_secrets([getattr(settings, each.name) for each in fields(settings)]):
        found |= {secret, quote(secret, safe="")}
        found |= {json.dumps(secret, ensure_ascii=ascii)[1:-1] for ascii in (True, False)}
    return found


def _find_secrets(value: Any) -> Iterator[str]:
    if isinstance(value, Secret):
        yield value.value
        if "://" in value.value:  # a webhook URL: its password and path are secret too
            try:
                parts = urlsplit(value.value)
            except ValueError:  # Apprise allows more, such as a bracket in a password
                return
            behind = value.value.partition(f"//{parts.netloc}")[2].strip("/")
            yield from (p for p in (parts.password, behind) if p and len(p) >= _SHORTEST)
    elif isinstance(value, SignOnProvider) and value.client_secret:
        yield value.client_secret
    elif isinstance(value, LdapConfig) and value.lookup_password:
        yield value.lookup_password
    elif isinstance(value, dict):
        yield from _find_secrets(list(value.values()))
    elif isinstance(value, list | tuple):
        for each in value:
            yield from _find_secrets(each)
    elif isinstance(getattr(value, "secret", None), Secret):
        yield from _find_secrets([value.secret, getattr(value, "session_token", None)])


# ---- system information ------------------------------------------------------------------------------
def _collect_system_info(drives: tuple[str, ...]) -> dict[str, Any]:
    mounts = _read_file_or_empty("/proc/self/mountinfo").splitlines()
    return {
        "holdfast": version("holdfast"),
        "python": platform.python_version(),
        "system": " ".join(os.uname()),
        "processors": len(os.sched_getaffinity(0)),
        "load": _read_file_or_empty("/proc/loadavg").strip(),
        "memory": _read_file_or_empty("/proc/meminfo").splitlines()[:5],
        "limits": _read_file_or_empty("/proc/self/limits").splitlines(),
        "drives": {path: _find_mount(path, mounts) for path in drives},
        "packages": {each.name: each.version for each in distributions()},
    }


def _find_mount(path: str, mounts: list[str]) -> str:
    above = [
        line
        for line in mounts
        if len(line.split()) > 4 and Path(path).is_relative_to(line.split()[4])
    ]
    return max(above, key=lambda line: len(line.split()[4]), default="")


def _read_file_or_empty(path: str) -> str:
    try:
        return Path(path).read_text(errors="replace")
    except OSError:  # some containers hide it
        return ""
