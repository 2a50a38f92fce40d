"""Formats the help of one command or group as plain text."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from node.cli.catalog import OLDER_SPELLINGS
from node.cli.help_examples import EXAMPLES
from node.cli.help_overview import format_definitions, wrap_text

# Typer does not export these classes.
Command = Any
Context = Any
Parameter = Any

_USAGE = "Usage: "
_WIDEST_NAME = 24
_GROUP_EXAMPLES = 5
# An option without a metavar calls its value by the last word of its name, except for these words.
_VALUE_NAMES = {
    **dict.fromkeys(("drives", "nodes", "objects", "parity", "sites", "workers"), "N"),
    **dict.fromkeys(("console", "endpoint"), "URL"),
    **dict.fromkeys(("dir", "out"), "FOLDER"),
    "config": "FILE",
    "durability": "MODE",
    "into": "BUCKET",
    "listen": "ADDRESS",
    "quota": "SIZE",
    "root": "NAME",
}


def format_help(context: Context) -> str:
    command, path = context.command, get_command_path(context)
    first, *rest = wrap_text(format_usage(path, command), " " * len(_USAGE))
    blocks = [[_USAGE + first.lstrip(), *rest]]
    if path in OLDER_SPELLINGS:
        blocks += [wrap_text(f"This is an older spelling of `holdfast {OLDER_SPELLINGS[path]}`.")]
    blocks += [wrap_text(paragraph) for paragraph in (command.help or "").split("\n\n")]
    sections = {
        "Commands": [(name, summarize(each)) for name, each in list_subcommands(command).items()],
        "Arguments": [],
        "Options": [],
    }
    for parameter in command.params:
        if not parameter.hidden:
            row = format_parameter(parameter), _describe_parameter(context, parameter)
            sections["Arguments" if is_argument(parameter) else "Options"].append(row)
    for title, rows in sections.items():
        if rows:
            width = max((len(name) for name, _ in rows if len(name) <= _WIDEST_NAME), default=2)
            blocks.append([f"{title}:", *format_definitions(rows, width)])
    if examples := list_examples(path, command):
        title = "Examples:" if len(examples) > 1 else "Example:"
        blocks.append([title, *(f"  {example}" for example in examples)])
    if sections["Commands"]:
        blocks.append(wrap_text(f"Run `holdfast help {path} COMMAND` for a command's options."))
    return "\n\n".join("\n".join(block) for block in blocks)


def get_command_path(context: Context) -> str:
    """Returns the words after `holdfast`."""
    if context.parent is None:
        return ""
    return f"{get_command_path(context.parent)} {context.info_name}".strip()


def list_subcommands(command: Command) -> dict[str, Command]:
    return {
        name: each for name, each in getattr(command, "commands", {}).items() if not each.hidden
    }


def list_examples(path: str, command: Command) -> list[str]:
    """A group shows its own examples, and the first one of each of its first commands."""
    own = EXAMPLES.get(" ".join(OLDER_SPELLINGS.get(path, path).split()[:2]), ())
    inner = [
        one for name in list_subcommands(command) for one in EXAMPLES.get(f"{path} {name}", ())[:1]
    ]
    return list(dict.fromkeys([*own, *inner]))[: _GROUP_EXAMPLES if inner else None]


def summarize(command: Command) -> str:
    """Returns the first sentence of the command's help."""
    paragraph = " ".join((command.help or "").partition("\n\n")[0].split())
    return re.split(r"(?<=\.) ", paragraph, maxsplit=1)[0]


def is_argument(parameter: Parameter) -> bool:
    return bool(parameter.param_type_name == "argument")


def format_usage(path: str, command: Command) -> str:
    return " ".join(("holdfast", path, *_list_usage_parts(command)))


def format_parameter(parameter: Parameter) -> str:
    """Returns `BUCKET`, `--json` or `--quota SIZE`."""
    if is_argument(parameter):
        name = parameter.metavar or parameter.name.upper()
        return f"{name}..." if parameter.nargs < 0 and not name.endswith("...") else str(name)
    names = ", ".join((*parameter.opts, *parameter.secondary_opts))
    return names if parameter.is_flag else f"{names} {get_value_name(parameter)}"


def get_value_name(option: Parameter) -> str:
    word = max(option.opts, key=len).rpartition("-")[2]
    return str(option.metavar or _VALUE_NAMES.get(word, word.upper()))


def format_default(parameter: Parameter) -> str:
    """Returns the default as a user would type it, or "" if there is none to show."""
    default = parameter.default
    if isinstance(parameter.show_default, str):
        return parameter.show_default
    if not parameter.show_default or isinstance(default, bool) or default in (None, ""):
        return ""
    if parameter.metavar == "DURATION" and isinstance(default, int):
        from node.cli.arguments import format_duration_argument

        return format_duration_argument(default)
    return str(default)


def _list_usage_parts(command: Command) -> Iterator[str]:
    if hasattr(command, "commands"):
        yield "[COMMAND]" if command.invoke_without_command else "COMMAND"
    visible = [parameter for parameter in command.params if not parameter.hidden]
    for parameter in sorted(visible, key=is_argument, reverse=True):
        text = format_parameter(parameter)
        if parameter.required:
            yield text
        elif is_argument(parameter):
            yield text if re.fullmatch(r"\[.*\](\.\.\.)?", text) else f"[{text}]"
    if any(not (is_argument(parameter) or parameter.required) for parameter in visible):
        yield "[OPTIONS]"


def _describe_parameter(context: Context, parameter: Parameter) -> str:
    text = parameter.help or ""
    choices = [each.value for each in parameter.shell_complete(context, "") if each.value]
    if not all(choice in text for choice in choices):
        text += f" One of: {', '.join(choices)}."
    if default := format_default(parameter):
        text += f" Default: {default}."
    return f"{text} Required." if parameter.required and not is_argument(parameter) else text
