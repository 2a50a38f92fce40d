"""`holdfast secrets`: works on a node's files, without connecting to it."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from node.base.config.sources import get_os_environ, resolve_settings
from node.base.errors import ConfigError
from node.cli.terminal_output import print_line


def separate_secret(
    folders: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[FOLDER]...",
            show_default=False,
            help="All drives of a single node. The secret is stored on each. Default: HOLDFAST_VOLUMES.",
        ),
    ] = None,
    env_file: Annotated[
        Path | None,
        typer.Option(
            help="For a cluster: add the secret to the file of variables that has the root password, such as "
            "/etc/holdfast/holdfast.env. Do this on one node only."
        ),
    ] = None,
) -> None:
    """Generate a cluster secret, so the root password can change.

    Without a cluster secret, the root password encrypts users and keys. You need this command only if the node warns
    "there is no cluster secret". Run it with the same HOLDFAST_ variables as the node. The node may be running, and
    uses the secret from its next start. It is safe to repeat.
    """
    from node.app.launch import separation  # imported late, so that other commands start quickly
    from node.app.launch.minio_folders import place_drives_beside_minio

    if folders and env_file:
        raise ConfigError("give folders or --env-file, not both")
    if env_file:
        is_new = separation.separate_in_env_file(env_file)
        steps: tuple[str, ...] = (
            f"Added the cluster secret to {env_file}. Back that file up. Then:",
            "1. Copy its last two lines into the same file on every other node. Restart the nodes, one at a time.",
            "2. Wait until `holdfast status --check` passes. Until then, the last line decrypts users and keys.",
            "3. Remove the last line on every node. Only then change the root password.",
        )
    else:
        resolved = resolve_settings({}, get_os_environ(), folders=folders or ())
        is_new = separation.separate_on_drives(place_drives_beside_minio(resolved))
        steps = (
            "Stored the cluster secret in holdfast.env on each drive. Then:",
            "1. Back that file up. Keep it private: with it and a drive, anyone can read the users and keys.",
            "2. Restart the node, with this root password or a new one.",
        )
    for line in (
        steps if is_new else ("There already is a separate cluster secret. Nothing was changed.",)
    ):
        print_line(line)


COMMANDS = {"separate": separate_secret}
