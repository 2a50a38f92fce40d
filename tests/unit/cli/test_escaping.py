"""Text from users and servers cannot control the operator's terminal."""

from __future__ import annotations

import ast
import json
import sys
import tomllib
from pathlib import Path

import pytest
import tomli_w

from node import cli
from node.cli import client, terminal_output
from node.cli.admin_requests import print_rows
from node.cli.mc import __main__ as mc
from tests.unit.cli.hostile_text import ESCAPED, HIDDEN, HOSTILE, ORDINARY, assert_harmless


def test_only_terminal_output_prints():
    banned = {
        "print",
        "typer.echo",
        "typer.secho",
        "Console",
        "Text",
        "sys.stdout.write",
        "sys.stderr.write",
    }
    found = [
        f"{path}:{call.lineno}"
        for path in Path(cli.__file__).parent.rglob("*.py")
        if path.name != "terminal_output.py"
        for call in ast.walk(ast.parse(path.read_text()))
        if isinstance(call, ast.Call) and ast.unparse(call.func) in banned
    ]
    assert not found


def test_lines_and_tables_are_escaped_and_other_text_is_kept(capsys):
    kept = "Töne 写真 می\u200cشود :smile:"
    terminal_output.print_line(HOSTILE + kept)
    terminal_output.make_plain_console().print(HOSTILE + kept)
    terminal_output.make_plain_console().print(terminal_output.make_text(HOSTILE + kept, "red"))
    print_rows(("name",), [(HOSTILE + kept,)])
    lines = [line.strip() for line in capsys.readouterr().out.splitlines()]
    assert lines == [*[ESCAPED + kept] * 3, "name", ESCAPED + kept]


def test_invisible_characters_are_escaped_unless_ordinary_writing_needs_them(capsys):
    for name in (*HIDDEN, *ORDINARY):
        terminal_output.print_line(name)
    escaped = [ascii(name)[1:-1] for name in HIDDEN]
    assert capsys.readouterr().out.splitlines() == [*escaped, *ORDINARY]


@pytest.mark.parametrize(
    ("dump", "load"),
    [(tomli_w.dumps, tomllib.loads), (lambda v: json.dumps(v, ensure_ascii=False), json.loads)],
)
def test_documents_are_escaped_without_loss(capsys, dump, load):
    value = {HOSTILE: "\\\x9b" + "".join(map(chr, range(160)))}
    terminal_output.print_document(dump(value))
    output = capsys.readouterr().out
    assert_harmless(output)
    assert load(output) == value


@pytest.mark.parametrize(
    ("main", "words", "body"),
    [
        (cli.main, "user list", json.dumps({"message": HOSTILE})),
        (mc.main, "ls h", "<Error><Message>\x9b\u202e\nforged</Message></Error>"),
    ],
    ids=["holdfast", "mc"],
)
def test_a_servers_error_is_escaped(monkeypatch, capsys, main, words, body):
    monkeypatch.setattr(client, "_send_request", lambda *_: (400, body.encode()))
    monkeypatch.setattr(sys, "argv", ["program", *words.split()])
    monkeypatch.setenv("HOLDFAST_ROOT_USER", "admin")
    monkeypatch.setenv("HOLDFAST_ROOT_PASSWORD", "long-enough")
    monkeypatch.setenv("MC_HOST_h", "http://admin:long-enough@127.0.0.1:9000")
    with pytest.raises(SystemExit, match=r"^1$"):
        main()
    output = capsys.readouterr().err
    assert_harmless(output)
    assert "forged" in output
