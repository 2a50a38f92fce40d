"""Builds the Typer application from the catalog, and imports only the commands that it is asked for."""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from importlib import import_module
from typing import Annotated

import typer

from node.cli.admin_requests import Command, add_connection_options
from node.cli.catalog import OLDER_SPELLINGS, Entry
from node.cli.help_examples import add_examples


def build_app(entries: Iterable[Entry]) -> typer.Typer:
    app = typer.Typer(
        name="holdfast", no_args_is_help=True, add_completion=False, pretty_exceptions_enable=False
    )
    app.callback()(_declare_global_options)
    for entry in entries:
        module, _, name = entry.source.partition(":")
        source = getattr(import_module(f"node.cli.{module}"), name or "COMMANDS")
        if "build_" in name:
            app.add_typer(source(), name=entry.name)
        elif isinstance(source, typer.Typer):
            app.add_typer(source, name=entry.name, no_args_is_help=True)
        elif isinstance(source, dict):
            app.add_typer(_build_group(entry, source), name=entry.name)
        else:
            app.command(entry.name)(_prepare(source))
    add_examples(app)
    return app


def _build_group(entry: Entry, commands: dict[str, Command]) -> typer.Typer:
    default = commands.get("")
    group = typer.Typer(
        help=(default and inspect.getdoc(default)) or entry.summary,
        no_args_is_help=default is None,
        invoke_without_command=default is not None,
    )
    if default:
        group.callback()(_prepare(default))
    for name, command in commands.items():
        if name:
            group.command(name, hidden=f"{entry.name} {name}" in OLDER_SPELLINGS)(_prepare(command))
    for older, newer in OLDER_SPELLINGS.items():
        parent, name = older.split()
        if parent == entry.name and name not in commands:
            group.command(name, hidden=True)(_prepare(commands[newer.split()[1]]))
    return group


def _prepare(command: Command) -> Command:
    """Gives --endpoint and --console to a command whose first parameter is `api`."""
    is_remote = next(iter(inspect.signature(command).parameters), "") == "api"
    return add_connection_options(command) if is_remote else command


def _print_version(wanted: bool) -> None:
    if wanted:
        from node.cli.local_commands import print_version

        print_version()
        raise typer.Exit


def _declare_global_options(
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Show the version and exit."
        ),
    ] = False,
) -> None:
    """S3-compatible, erasure-coded storage cluster."""
