"""`holdfast secrets`: works on a node's files, without connecting to it."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from node.base.config.sources import get_os_environ, resolve_settings
from node.base.errors import ConfigError
from node.cli.terminal_output import print_line

app = typer.Typer(help="Manage the cluster secret.", pretty_exceptions_enable=False)


@app.command("separate")
def separate_secret(
    folders: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[FOLDER]...",
            show_default=False,
            help="All drives of a single node, which get the secret. Default: HOLDFAST_VOLUMES.",
        ),
    ] = None,
    env_file: Annotated[
        Path | None,
        typer.Option(
            help="Add the secret to this file of variables, which has the root password, instead of the "
            "drives. A cluster needs this; run it on one node only."
        ),
    ] = None,
) -> None:
    """Generate a cluster secret, to make encryption independent of the root password.

    Run it with the node's variables. The node may be running, and uses the secret from its next start. Safe to repeat.
    """
    from node.app.launch import separation  # imported late, so that other commands start quickly
    from node.app.launch.minio_folders import place_drives_beside_minio

    if folders and env_file:
        raise ConfigError("give folders or --env-file, not both")
    if env_file:
        is_new = separation.separate_in_env_file(env_file)
        steps: tuple[str, ...] = (
            f"Added the cluster secret to {env_file}. Back that file up. Then:",
            "1. Copy its last two lines to every other node, and restart each node.",
            "2. Wait until `holdfast status --check` passes: until then, users and keys need the last line.",
            "3. Remove that line everywhere. Only then change the root password.",
        )
    else:
        resolved = resolve_settings({}, get_os_environ(), folders=folders or ())
        is_new = separation.separate_on_drives(place_drives_beside_minio(resolved))
        steps = (
            "Stored the cluster secret in holdfast.env on each drive. Then:",
            "1. Back that file up. Whoever has it and a drive can read the node's users and keys.",
            "2. Restart the node, with this root password or a new one.",
        )
    for line in steps if is_new else ("There already is a separate cluster secret.",):
        print_line(line)
