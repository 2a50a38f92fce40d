"""Explains a command line that cannot be run, and suggests what the user may have meant."""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection
from typing import Any

from node.cli.command_help import (
    format_parameter,
    format_usage,
    get_command_path,
    is_argument,
    list_examples,
)

_SYNONYMS = (
    ("create", "add", "invite", "new", "make", "mb", "put"),
    ("delete", "remove", "rm", "rb", "del", "destroy", "revoke"),
    ("list", "ls", "status"),
    ("show", "status", "list", "info", "get", "describe", "stat"),
)
# What other tools call Holdfast's commands.
OTHER_NAMES = {
    "anonymous": "bucket public",
    "disk": "drive",
    "health": "status",
    "info": "status",
    "ls": "bucket list",
    "mb": "bucket create",
    "mirror": "replication",
    "presign": "share",
    "rb": "bucket delete",
    "restart": "node restart",
    "run": "serve",
    "scrub": "heal scrub",
    "start": "serve",
    "stop": "node stop",
    "undo": "bucket rewind",
    "bucket anonymous": "bucket public",
    "bucket lifecycle": "bucket expire",
    "bucket restore": "bucket rewind",
    "bucket share": "share",
    "bucket undo": "bucket rewind",
}
_FOR_OBJECTS = (
    "To upload, download or delete objects, use the console or an S3 client such as `aws s3`."
)
_ADVICE = {
    **dict.fromkeys(("cat", "cp", "download", "get", "mv", "put", "sync", "upload"), _FOR_OBJECTS),
    **dict.fromkeys(
        ("add", "create", "delete", "list", "remove", "show"),
        "The subject comes first, as in `holdfast bucket create` or `holdfast user list`.",
    ),
    "rm": f"`holdfast bucket delete` deletes a bucket. {_FOR_OBJECTS}",
    "drive replace": "Run `holdfast drive add` for the new drive, then `holdfast drive remove` for the old one.",
}


def describe_unknown_command(group: str, word: str, known: Collection[str]) -> list[str]:
    """Returns the lines of the error. `group` is "" for the first word."""
    typed, parent = f"{group} {word}".strip(), f"holdfast {group}".strip()
    advice = _ADVICE.get(typed.lower(), "")
    if not advice and (meant := _suggest_command(group, word.lower(), known)):
        advice = f"Did you mean `holdfast {meant}`?"
    return [
        f"holdfast: there is no command {typed!r}. {advice}".rstrip(),
        f"Run `{parent} --help` to list the commands.",
    ]


def describe_usage_error(error: Any, context: Any) -> list[str]:
    """Returns the lines for one of Typer's usage errors, which `context`'s command caused."""
    path, lines = get_command_path(context), [f"holdfast: {_describe_problem(error)}"]
    if path:
        lines.append(f"Usage: {format_usage(path, context.command)}")
        lines += [f"Example: {each}" for each in list_examples(path, context.command)[:1]]
    return [*lines, f"Run `{f'holdfast {path}'.strip()} --help` for details."]


def _suggest_command(group: str, word: str, known: Collection[str]) -> str:
    if other := OTHER_NAMES.get(f"{group} {word}".strip()):
        return other
    synonyms = (name for names in _SYNONYMS if word in names for name in names if name in known)
    found = next(synonyms, "") or next(iter(difflib.get_close_matches(word, known, 1)), "")
    return f"{group} {found}".strip() if found else ""


def _describe_problem(error: Any) -> str:
    if parameter := getattr(error, "param", None):
        name = format_parameter(parameter).removesuffix("...")
        if type(error).__name__ == "MissingParameter":
            return f"{name} is missing."
        name = name if is_argument(parameter) else parameter.opts[0]
        reason = re.sub(r"^Value error, |, unable to parse .*", "", error.message)
        return (
            f"invalid value for {name}: {_end_sentence(reason.replace('Input should', 'it must'))}"
        )
    if hasattr(error, "possibilities"):
        meant = " or ".join(error.possibilities or ())
        advice = f" Did you mean {meant}?" if meant else ""
        if error.option_name in ("--ftp", "--sftp"):  # flags of `minio server`
            advice = " Use a gateway instead (docs/start/alternatives.md)."
        return f"there is no option {error.option_name}.{advice}"
    if found := re.fullmatch(r"Got unexpected extra argument\S* \((.*)\)", error.message, re.S):
        return f"too many arguments: {found[1]}"
    return _end_sentence(re.sub(r"^[A-Z](?=[a-z])", lambda first: first[0].lower(), error.message))


def _end_sentence(text: str) -> str:
    return text if text.endswith((".", "?")) else f"{text}."
