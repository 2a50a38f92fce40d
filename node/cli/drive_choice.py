"""Implements `holdfast drive choose`, which works on a drive's files instead of calling a node."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from node.cli.terminal_output import print_line


def choose_drive(
    path: Annotated[Path, typer.Argument(help="A drive of the copy to serve.", show_default=False)],
    over: Annotated[
        list[Path] | None,
        typer.Option("--over", metavar="PATH", help="A drive of another copy. Can be repeated."),
    ] = None,
) -> None:
    """Choose which copy of a store the node serves. Run it on the node's machine.

    PATH must be one of the drives that the node is started with. Its copy also takes over the replication targets and
    the data in cold storage, so stop the other copies. No drive is erased, and you can choose again.
    """
    from node.app.launch.copies import record_choice

    record_choice(str(path), [str(each) for each in over or ()])
    print_line(
        f"The copy on {path} is chosen. A node that is waiting for this choice continues within a minute. "
        "Restart any other, with this path among its drives."
    )
