"""Assembles the Typer application from all command groups."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli import admin, chaos, dev, local_commands
from node.cli.examples import add_examples

app = typer.Typer(
    name="holdfast",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)


@app.callback()
def _options(
    version: Annotated[
        bool,
        typer.Option(
            "--version",
            callback=local_commands.show_version,
            is_eager=True,
            help="Show the version and exit.",
        ),
    ] = False,
) -> None:
    """S3-compatible, erasure-coded storage cluster."""


local_commands.register(app)
app.command("dev")(dev.dev)
admin.register(app)
app.add_typer(chaos.app, name="chaos", no_args_is_help=True)
add_examples(app)
