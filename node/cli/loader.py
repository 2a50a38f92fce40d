"""Builds the Typer application from the catalog, and imports only the commands that it is asked for."""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Annotated

import typer

from node.cli.catalog import ENTRIES, OLDER_SPELLINGS, Entry
from node.cli.command_classes import HoldfastCommand, HoldfastGroup

if TYPE_CHECKING:
    from node.cli.admin_requests import Command


def build_app_for(words: Sequence[str]) -> typer.Typer:
    """Returns the application with only the command that these arguments name, if any."""
    name = next((word for word in words if not word.startswith("-")), "")
    return build_app([ENTRIES[name]] if name in ENTRIES else [])


def build_app(entries: Iterable[Entry]) -> typer.Typer:
    app = typer.Typer(
        name="holdfast",
        cls=HoldfastGroup,
        context_settings={"help_option_names": ["--help", "-h"]},
        add_completion=False,
        pretty_exceptions_enable=False,
    )
    app.callback()(_declare_global_options)
    for entry in entries:
        module, _, name = entry.source.partition(":")
        source = getattr(import_module(f"node.cli.{module}"), name or "COMMANDS")
        if isinstance(source, dict):
            app.add_typer(_build_group(entry, source), name=entry.name)
        else:
            app.command(entry.name, cls=HoldfastCommand)(_prepare(source))
    return app


def _build_group(entry: Entry, commands: dict[str, Command]) -> typer.Typer:
    default = commands.get("")
    group = typer.Typer(
        help=(default and inspect.getdoc(default)) or entry.summary,
        cls=HoldfastGroup,
        invoke_without_command=default is not None,
    )
    if default:
        group.callback()(_prepare(default))
    for name, command in commands.items():
        if name:
            group.command(
                name, cls=HoldfastCommand, hidden=f"{entry.name} {name}" in OLDER_SPELLINGS
            )(_prepare(command))
    for older, newer in OLDER_SPELLINGS.items():
        parent, name = older.split()
        if parent == entry.name and name not in commands:
            group.command(name, cls=HoldfastCommand, hidden=True)(
                _prepare(commands[newer.split()[1]])
            )
    return group


def _prepare(command: Command) -> Command:
    """Gives --endpoint and --console to a command whose first parameter is `api`."""
    if next(iter(inspect.signature(command).parameters), "") != "api":
        return command
    from node.cli.admin_requests import add_connection_options

    return add_connection_options(command)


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
    """Declares the options of `holdfast` itself. Its help comes from the catalog."""
