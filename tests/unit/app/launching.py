"""Prepares launches of a node, and inspects its folders."""

from __future__ import annotations

import os
from pathlib import Path

from node.app.launch.prepare import prepare_launch
from node.base.config.minio_arguments import MinioArguments
from node.base.config.sources import resolve_settings

OWN = {"HOLDFAST_ROOT_USER": "operator", "HOLDFAST_ROOT_PASSWORD": "operator-password"}


def serve(*paths, **env):
    return prepare_launch(resolve_settings({}, env, folders=paths))


def server(*paths, **env):
    return prepare_launch(resolve_settings({}, env, minio=MinioArguments(drives=paths)))


def mark_formatted(launch):
    for path in launch.settings.local_drive_paths:
        os.mkdir(f"{path}/catalog")
        open(f"{path}/format.json", "w").close()
    return launch.settings


def remove_checksums():
    """Leaves the secrets in the current folder's drives as earlier releases wrote them."""
    for file in Path().glob("*/holdfast.env"):
        file.write_text(file.read_text().split("\n", 2)[2])
        file.with_name("holdfast.env.copy").unlink(missing_ok=True)


def snapshot(root):
    return {path: path.is_file() and path.read_bytes() for path in root.rglob("*")}
