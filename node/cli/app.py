"""Assembles the Typer application from all command groups."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli import admin_commands, chaos, completion, dev, local_commands
from node.cli.help_examples import add_examples

app = typer.Typer(
    name="holdfast", no_args_is_help=True, add_completion=False, pretty_exceptions_enable=False
)


@app.callback()
def _declare_global_options(
    version: Annotated[
        bool,
        typer.Option(
            "--version",
            callback=local_commands.handle_version_flag,
            is_eager=True,
            help="Show the version and exit.",
        ),
    ] = False,
) -> None:
    """S3-compatible, erasure-coded storage cluster."""


local_commands.register_commands(app)
app.command("dev")(dev.run_dev_cluster)
admin_commands.register_commands(app)
app.add_typer(chaos.app, name="chaos", no_args_is_help=True)
app.command("completion")(completion.print_completion_script)
add_examples(app)
