"""Generates the reference of the commands from the definitions behind `--help`."""

from collections.abc import Iterator
from enum import Enum
from typing import Any

import typer.main

from chaos.scenario import builtin_scenario_names, read_scenario
from node.cli.app import app
from node.cli.catalog import OLDER_SPELLINGS, SECTIONS
from node.cli.command_help import format_default, format_parameter, list_subcommands
from node.cli.help_examples import EXAMPLES
from node.cli.mc.__main__ import build_app as build_mc
from scripts.docs.markup import format_help, format_names, format_table

_HEAD = """\
# Commands

This page lists every command with its arguments, options and examples, as `holdfast help` does. `make docs` generates
it from `node/cli/`. [Command line](../start/cli.md) is an introduction. `holdfast --version` prints the version.

All commands write their values in the same way:

| value | how to write it |
| --- | --- |
| `DURATION` | `90s`, `15m`, `12h`, `30d`, or a combination such as `1h30m` |
| `TIME` | `2026-03-01T14:30Z` (ISO 8601), or a duration: `--expires 1h` is in an hour, `--to 1h` an hour ago |
| `BUCKET[/PREFIX]` | `photos` or `photos/2026/`, with or without `s3://` in front |
| `[NODE:]PATH` | `/mnt/disk2` or `node2:/mnt/disk2`. A relative path works on the node's machine |

Commands that contact a node read `HOLDFAST_ENDPOINT`, `HOLDFAST_ROOT_USER` and `HOLDFAST_ROOT_PASSWORD`, and share
these options:
"""
_OLDER = """\
## Older spellings

Scripts that use these spellings keep working. Help and completion show only the current ones.
"""
_COLUMNS = ("argument or option", "default", "meaning")
_SHARED = ("endpoint", "console")

Command = Any  # Typer does not export the classes of its commands and parameters
Parameter = Any
Row = tuple[str, str, str]


def render_page() -> str:
    root: Command = typer.main.get_command(app)
    shared = [_format_row(p) for p in root.commands["status"].params if p.name in _SHARED]
    parts = [_HEAD, format_table(_COLUMNS, shared)]
    for title, entries in SECTIONS.items():
        links = [(f"[`{e.name}`](#holdfast-{e.name})", format_help(e.summary)) for e in entries]
        parts += [f"## {title}\n", format_table(("command", "purpose"), links)]
        for entry in entries:
            parts += _render_command(entry.name, root.commands[entry.name], shared)
    mc_rows = sorted(_list_mc_commands("mc", typer.main.get_command(build_mc())))
    parts += ["## `mc` in the container\n", format_table(("command", "options"), mc_rows)]
    scenarios = map(_format_scenario, builtin_scenario_names())
    parts += ["## Chaos scenarios\n", format_table(("scenario", "title", "faults"), scenarios)]
    older = [(f"`holdfast {old}`", f"`holdfast {new}`") for old, new in OLDER_SPELLINGS.items()]
    parts += [_OLDER, format_table(("older spelling", "current spelling"), older)]
    return "\n".join(parts)


def _list_mc_commands(name: str, command: Command) -> Iterator[tuple[str, str]]:
    if hasattr(command, "commands"):
        for word, inner in command.commands.items():
            yield from _list_mc_commands(f"{name} {word}", inner)
    else:
        names = (each for parameter in command.params for each in parameter.opts)
        yield f"`{name}`", format_names(each for each in names if each.startswith("-"))


def _format_scenario(name: str) -> Row:
    scenario = read_scenario(name)
    return f"`{name}`", scenario.title, format_names(dict.fromkeys(f.kind for f in scenario.fault))


def _render_command(name: str, command: Command, shared: list[Row]) -> Iterator[str]:
    yield f"{'####' if ' ' in name else '###'} holdfast {name}\n"
    for paragraph in command.help.split("\n\n"):
        yield format_help(paragraph) + "\n"
    rows = [_format_row(parameter) for parameter in command.params if not parameter.hidden]
    if own := [row for row in rows if row not in shared]:
        yield format_table(_COLUMNS, own)
    if common := [row[0] for row in rows if row in shared]:
        yield f"Shared options: {', '.join(common)}.\n"
    if name in EXAMPLES:
        yield "\n".join(("```", *EXAMPLES[name], "```\n"))
    for word, inner in list_subcommands(command).items():
        yield from _render_command(f"{name} {word}", inner, shared)


def _format_row(parameter: Parameter) -> Row:
    names = format_parameter(parameter).replace("|", "\\|").split(", ")
    meaning = format_help(parameter.help or "")
    kind = parameter.type_descriptor.annotation
    if isinstance(kind, type) and issubclass(kind, Enum):
        meaning += f" One of {format_names(choice.value for choice in kind)}."
    return format_names(names), _format_default(parameter), meaning.strip()


def _format_default(parameter: Parameter) -> str:
    default = parameter.default
    if parameter.required:
        return "required"
    if isinstance(parameter.show_default, str):
        return parameter.show_default
    if isinstance(default, bool):
        return "on" if default else ""
    return f"`{text}`" if (text := format_default(parameter)) else ""
