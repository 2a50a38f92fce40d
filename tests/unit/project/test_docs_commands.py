"""Every command in the documentation is accepted by its program."""

from __future__ import annotations

import importlib.util
import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from typing import Any

import botocore.session
import pytest
import typer.main
from botocore import xform_name
from botocore.validate import ParamValidator

from node.cli.app import app
from tests.fakes.s3_server import ROOT as KEY
from tests.fakes.s3_server import ROOT_SECRET, FakeSettings, S3TestServer, serve_s3
from tests.unit.project import documents
from tests.unit.project.documents import DOCUMENTS, ROOT, Block

# These commands need no cluster, so they are really run.
OFFLINE = ("plan", "export", "chaos list", "chaos validate")
# botocore has no model of `aws s3`, which belongs to the AWS CLI.
AWS_S3 = {
    "mb": set(),
    "cp": {"--endpoint-url"},
    "ls": set(),
    "website": {"--index-document", "--error-document"},
}


def blocks(language: str) -> list[Block]:
    every = [block for path in DOCUMENTS for block in documents.parse_blocks(path.read_text())]
    return [block for block in every if block.language == language]


def lines(text: str) -> Iterator[list[str]]:
    """Yields the words of each command, split as a shell would."""
    line = ""
    for piece in text.splitlines():
        line += piece.removesuffix("\\") + "\n"
        reader = shlex.shlex(line, posix=True, punctuation_chars="|;&")
        reader.whitespace_split = True
        try:
            words = list(reader)
        except ValueError:  # the quoted string continues on the next line
            continue
        if not piece.endswith("\\"):
            line = ""
            yield words


def commands(program: str) -> list[list[str]]:
    """Returns the arguments, up to a pipe, of every documented call of the program."""
    found = []
    for block in blocks(""):
        for words in lines(block.text):
            if words[:3] == ["docker", "compose", "exec"]:
                words = words[4:]
            if words and words[0].rpartition("/")[2] == program:
                ends = [n for n, word in enumerate(words) if re.fullmatch(r"[|;&]+", word)]
                found.append(words[1 : min(ends, default=len(words))])
    return found


def transcript_commands() -> list[list[str]]:
    """Returns the arguments, up to a pipe or a redirection, of every `$ holdfast` in a transcript."""
    found = []
    for block in blocks("console"):
        for text in re.findall(r"^\$ (?:sudo )?holdfast ((?:.*\\\n)*.*)", block.text, re.M):
            (words,) = lines(text.replace("\\\n", " "))
            found.append(list(takewhile(lambda word: word[:1] not in tuple("|;&<>"), words)))
    return found


def test_documented_holdfast_commands_parse(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def empty(command: Any, name: str) -> None:
        for word, each in getattr(command, "commands", {}).items():
            empty(each, f"{name} {word}".strip())
        if name not in OFFLINE:
            # Other tests get the same objects (tests.framework_caches).
            monkeypatch.setattr(command, "callback", lambda **_: None)

    monkeypatch.chdir(tmp_path)
    (scenario,) = (block for block in blocks("toml") if "[[fault]]" in block.text)
    Path("my-scenario.toml").write_text(scenario.text)
    found = commands("holdfast") + transcript_commands()
    assert len(found) > 50
    command_line: Any = typer.main.get_command(app)
    empty(command_line, "")
    for words in found:
        assert not command_line.main(words, "holdfast", standalone_mode=False), words
    assert "8+8" in capsys.readouterr().out  # of `holdfast plan`


def test_commands_named_in_messages_exist() -> None:
    group, checked = typer.main.get_command(app), 0
    for path in (ROOT / "node").rglob("*.py"):
        for words in re.findall(r"`holdfast ((?:[a-z][a-z-]* ?)+)", path.read_text()):
            command = group
            for word in words.split():
                if not hasattr(command, "commands"):
                    break  # its arguments
                assert word in command.commands, f"{path.name}: holdfast {words}"
                command = command.commands[word]
            checked += 1
    assert checked > 20


def test_documented_make_targets_and_variables_exist() -> None:
    makefile = (ROOT / "Makefile").read_text()
    found = commands("make")
    assert len(found) > 10
    for words in found:
        for word in words:
            name, is_variable, _ = word.partition("=")
            assert re.search(rf"^{name}{' [?]=' if is_variable else ':'}", makefile, re.M), words
        subprocess.run(["make", "--dry-run", *words], cwd=ROOT, capture_output=True, check=True)


def test_documented_aws_commands_are_valid() -> None:
    found = commands("aws")
    assert len(found) > 5
    for service, command, *rest in found:
        if service == "s3":
            assert {word for word in rest if word.startswith("--")} <= AWS_S3[command], rest
            continue
        model = botocore.session.get_session().get_service_model(service.removesuffix("api"))
        operation = {xform_name(name, "-"): name for name in model.operation_names}[command]
        shape = model.operation_model(operation).input_shape
        members = {f"--{xform_name(name, '-')}": name for name in shape.members}
        given = {
            members[option]: json.loads(value) if value.startswith(("{", "[")) else value
            for option, value in zip(rest[::2], rest[1::2], strict=True)
        }
        report = ParamValidator().validate(given, shape)
        assert not report.has_errors(), report.generate_report()


def test_documented_python_modules_and_options_exist() -> None:
    found = commands("python")
    assert found
    for flag, module, *rest in found:
        spec = importlib.util.find_spec(module)
        assert flag == "-m" and spec is not None, module
        if spec.submodule_search_locations:
            spec = importlib.util.find_spec(f"{module}.__main__")
        assert spec is not None and spec.origin is not None
        source = Path(spec.origin).read_text()
        assert all(f'"{word}"' in source for word in rest if word.startswith("--")), rest


def test_the_python_examples_run(capsys: pytest.CaptureFixture[str]) -> None:
    # These take their endpoint from the environment. test_first_guides.py and test_alternatives.py run them.
    pages = "docs/start/tutorial.md", "docs/start/alternatives.md"
    guided = documents.parse_blocks("\n".join(map(documents.read_document, pages)))
    with serve_s3(S3TestServer(FakeSettings())) as world:
        for block in (each for each in blocks("python") if each not in guided):
            text = block.text.replace("127.0.0.1:9000", f"127.0.0.1:{world.port}")
            text = text.replace('key_id="..."', f'key_id="{KEY}"')
            text = text.replace('access_key="..."', f'access_key="{ROOT_SECRET}"')
            exec(compile(text, "example", "exec"), {})
    assert capsys.readouterr().out == "b'hello'\n"
