"""Implements `holdfast drive choose`, which works on a drive's files instead of calling a node."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from node.cli.terminal_output import print_line


def choose_drive(
    path: Annotated[Path, typer.Argument(help="A drive of the copy to serve.", show_default=False)],
    over: Annotated[
        list[Path],
        typer.Option("--over", metavar="PATH", help="A drive of another copy. Can be repeated."),
    ],
) -> None:
    """Choose which of several diverged copies of a store the node serves. Run it on the node's machine.

    Nothing is deleted, and you can choose again. PATH must be one of the drives that the node is started with.
    """
    from node.app.launch.copies import record_choice

    record_choice(str(path), [str(each) for each in over])
    print_line(
        f"The copy on {path} is chosen. If the node does not serve it within a minute, restart the node "
        "with this path among its drives."
    )
