"""`holdfast help`: shows the same text as `--help`."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli.loader import build_app_for


def show_help(
    command: Annotated[
        list[str] | None, typer.Argument(help="A command, such as `status` or `bucket create`.")
    ] = None,
) -> None:
    """List the commands, or show the options and examples of one."""
    words = [*(command or ()), "--help"]
    build_app_for(words)(words)
