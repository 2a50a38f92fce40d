"""Every command of the catalog follows the same conventions, in its names, its help and its errors."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer.main

from node import cli
from node.cli.app import app
from node.cli.catalog import ENTRIES, OLDER_SPELLINGS
from node.cli.command_help import format_parameter, is_argument, list_subcommands
from node.cli.help_examples import EXAMPLES
from node.cli.usage_errors import OTHER_NAMES
from tests.unit.cli.commands import ROOT, Node, node, run

assert node  # a fixture
# Holdfast makes these things, so they are created and deleted. Anything else is added and removed.
MADE = {"account", "backup", "bucket", "encryption", "group", "key", "policy", "user"}
FOREIGN_VERBS = {"describe", "get", "info", "ls", "make", "new", "put", "rm"}
TIME_OPTION = re.compile(
    r"timeout|expires|since|older|seconds|minutes|hours|days|interval|old-versions"
)


def walk(command: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    for name, each in list_subcommands(command).items():
        yield f"{path} {name}".strip(), each
        yield from walk(each, f"{path} {name}")


COMMANDS = dict(walk(typer.main.get_command(app)))
OPTIONS = [
    (path, parameter)
    for path, command in COMMANDS.items()
    for parameter in command.params
    if not (parameter.hidden or is_argument(parameter))
]


def test_verbs() -> None:
    for group, _, verb in (path.partition(" ") for path in COMMANDS):
        wrong = {"add", "remove"} if group in MADE else {"create", "delete"}
        assert verb not in wrong | FOREIGN_VERBS, (group, verb)


def test_every_time_is_a_duration() -> None:
    for path, option in OPTIONS:
        if not option.is_flag and TIME_OPTION.search(option.opts[0]):
            assert re.search(" (DURATION|TIME)", format_parameter(option)), (path, option.name)


def test_flags_show_no_value_and_other_options_name_theirs() -> None:
    for path, option in OPTIONS:
        value = format_parameter(option).rpartition(option.opts[-1])[2].strip()
        if not option.is_flag:
            assert re.match(r"\[?[A-Z]", value), (path, option.name)
            assert value not in ("TEXT", "VALUE", "TO", "FROM", "SECONDS"), (path, option.name)


def test_help_fits_80_columns_and_has_one_line_for_each_command() -> None:
    too_long = []
    for path in ("", *COMMANDS):
        shown = run(*path.split(), "--help").stdout
        assert "<bool>" not in shown
        lines = [line for line in shown.splitlines() if not line.startswith("  holdfast ")]
        too_long += [(path, line) for line in lines if len(line) > 80]
        listed = shown.partition("Commands:\n")[2].partition("\n\n")[0] if path else shown
        too_long += [(path, line.strip()) for line in listed.splitlines() if line[:3] == "   "]
    assert not too_long


def test_every_command_has_an_example() -> None:
    assert not [
        p for p, each in COMMANDS.items() if not list_subcommands(each) and p not in EXAMPLES
    ]


def test_the_overview_lists_every_command_with_everyday_ones_first() -> None:
    names = re.findall(r"^  (\S+)  +[A-Z]", run("--help").stdout, re.M)
    assert names == list(ENTRIES) and {"serve", "status", "bucket", "key"} == set(names[:4])


@pytest.mark.parametrize("path", ["", "status", "bucket", "bucket create"])
def test_all_ways_to_ask_for_help_agree(path: str) -> None:
    words = path.split()
    results = [run(*words, "--help"), run(*words, "-h"), run("help", *words)]
    assert {(result.exit_code, result.stdout) for result in results} == {(0, results[0].stdout)}


def test_older_spellings_work_but_are_never_offered() -> None:
    completed = dict(
        re.findall(r"'holdfast (\w+)'\) words='(.*?)'", run("completion", "bash").stdout)
    )
    offered = [*map(str, EXAMPLES.values())]
    offered += [path.read_text() for path in Path(cli.__file__).parents[1].rglob("*.py")]
    everything = "\n".join(offered)
    for older, newer in OLDER_SPELLINGS.items():
        assert older not in COMMANDS and newer.partition(" --")[0] in COMMANDS
        assert f"`holdfast {newer}`" in run(*older.split(), "--help").stdout
        group, verb = older.split()
        assert verb not in completed[group].split()
        assert not re.search(f"holdfast {older}(?![a-z-])", everything)


def test_an_older_spelling_sends_the_same_request(node: str) -> None:
    Node.answers = {"/admin/v1/groups": (201, None), "/admin/v1/groups/staff": (204, None)}
    for verb in ("add", "remove", "create", "delete"):
        assert run("group", verb, "staff", "--console", node, **ROOT).exit_code == 0
    sent = [(method, path, body) for method, path, _, body in Node.asked]
    assert sent[:2] == sent[2:]


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("statsu", "status"),
        ("users", "user"),
        ("rm", "bucket delete"),
        ("drive delete", "drive remove"),
        ("bucket add", "bucket create"),
        ("user ls", "user list"),
        ("node add", "node invite"),
        *OTHER_NAMES.items(),
    ],
)
def test_an_unknown_command_names_the_right_one(typed: str, meant: str) -> None:
    result = run(*typed.split(), "photos")
    assert result.exit_code == 2 and f"`holdfast {meant}`" in result.stderr
    assert meant in COMMANDS


@pytest.mark.parametrize(
    ("typed", "named"),
    [
        ("bucket create", "BUCKET is missing"),
        ("bucket rewind photos", "--to TIME is missing"),
        ("status --jsn", "--json"),
        ("status extra", "extra"),
        ("status --endpoint", "--endpoint"),
        ("plan --nodes many", "--nodes"),
        ("standby verify --timeout soon", "15m"),
        ("status --\x1b[2J", r"\x1b"),
    ],
)
def test_a_usage_error_says_what_happened_and_what_to_do(typed: str, named: str) -> None:
    result = run(*typed.split())
    first, *rest = result.stderr.splitlines()
    assert (result.exit_code, result.stdout) == (2, "")
    assert first.startswith("holdfast: ") and named in first
    assert [line.split()[0] for line in rest] == ["Usage:", "Example:", "Run"]


@pytest.mark.parametrize(
    ("group", "path", "member"),
    [
        ("account", "accounts", "accounts"),
        ("group", "groups", "groups"),
        ("encryption", "master-keys", "master_keys"),
    ],
)
def test_an_empty_list_says_how_to_create_one(
    node: str, group: str, path: str, member: str
) -> None:
    Node.answers = {f"/admin/v1/{path}": (200, {member: []})}
    assert f"`holdfast {group} create NAME`" in run(group, "list", "--console", node, **ROOT).stdout


@pytest.mark.parametrize("words", [["--help"], ["bucket", "--help"], ["export", "dashboard"]])
def test_a_closed_pipe_ends_a_command_quietly(words: list[str]) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer) as pipe:
        command = [sys.executable, "-m", "node.cli", *words]
        done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, timeout=60)
    assert (done.returncode, done.stderr) == (1, b"")


def test_ctrl_c_during_the_imports_ends_a_command_quietly() -> None:
    script = """
import sys
class Interrupt:
    def find_spec(self, name, *_):
        if name == "typer":
            raise KeyboardInterrupt
sys.meta_path.insert(0, Interrupt())
from node.cli import main
main()
"""
    done = subprocess.run(
        [sys.executable, "-c", script, "version"], capture_output=True, timeout=60
    )
    assert (done.returncode, done.stderr) == (130, b"")
