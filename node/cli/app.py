"""Assembles the Typer application from all command groups."""

from __future__ import annotations

from copy import copy
from functools import cache
from typing import Annotated

import typer

from node.cli import admin_commands, chaos, completion, dev, local_commands, recover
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
app.command("recover")(recover.recover_objects)
app.command("dev")(dev.run_dev_cluster)
admin_commands.register_commands(app)
app.add_typer(chaos.app, name="chaos", no_args_is_help=True)
app.command("completion")(completion.print_completion_script)
add_examples(app)


@cache
def select_app(name: str) -> typer.Typer:
    """Returns the application with only this command or group, because Typer builds all that it has on each run.

    Help, suggestions for a misspelled name and completion scripts need the whole application.
    """
    part = copy(app)
    part.registered_commands = [each for each in app.registered_commands if each.name == name]
    part.registered_groups = [each for each in app.registered_groups if each.name == name]
    is_known = part.registered_commands or part.registered_groups
    return part if is_known and name != "completion" else app
