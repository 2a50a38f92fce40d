"""Loads the completion scripts into real shells and presses the Tab key on a terminal."""

from __future__ import annotations

import os
import pty
import select
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import run_cli
from tests.servers.process import find_program, until

# What the user types before the Tab key, and the command line afterwards.
CASES = [
    ("holdfast buc", "holdfast bucket"),
    ("holdfast bucket cr", "holdfast bucket create"),
    ("holdfast bucket create photos --vers", "holdfast bucket create photos --versioning"),
    ("holdfast bucket delete list --fo", "holdfast bucket delete list --force"),
    ("holdfast group add-", "holdfast group add-member"),
    ("holdfast export dash", "holdfast export dashboard"),
    ("holdfast policy put readers pol", "holdfast policy put readers policy.json"),
    ("holdfast config --config ap", "holdfast config --config app.toml"),  # not "apply"
]
# The shell's arguments, and the line that loads the script from the current folder.
SHELLS = {
    "bash": ("bash --norc -i", "source _holdfast"),
    "zsh": ("zsh -f -i", "autoload compinit; compinit -u -D; source ./_holdfast"),
    "zsh with fpath": ("zsh -f -i", "fpath+=($PWD); autoload compinit; compinit -u -D"),
    "fish": ("fish --no-config -i", "source _holdfast"),
}


class Terminal:
    """An interactive shell in which `holdfast` is a script that writes its arguments to a file."""

    def __init__(self, command: str, folder: Path) -> None:
        name, *options = command.split()
        program = shutil.which(name) if name == "bash" else find_program(name)
        self.record, self.screen = folder / "record", b""
        (folder / "bin").mkdir()
        (folder / "bin/holdfast").write_text('#!/bin/sh\necho holdfast "$@" >>record\n')
        (folder / "bin/holdfast").chmod(0o755)
        self.keyboard, device = pty.openpty()
        self.shell = subprocess.Popen(
            ["setsid", "--ctty", program, *options],
            stdin=device, stdout=device, stderr=device, cwd=folder,
            env={"PATH": f"{folder}/bin:/usr/bin:/bin", "HOME": str(folder), "TERM": "dumb"},
        )  # fmt: skip
        os.close(device)

    def enter(self, keys: str) -> str:
        """Types a line, and returns the command line that `holdfast` received."""
        self.record.write_text("")
        os.write(self.keyboard, f"{keys}\n".encode())
        try:
            return until("the command", self.read_record, 60)
        except AssertionError as error:
            raise AssertionError(f"{error}; the screen shows {self.screen!r}") from None

    def read_record(self) -> str:
        while select.select([self.keyboard], [], [], 0)[0]:
            self.screen += os.read(self.keyboard, 65536)
        return self.record.read_text().strip()

    def close(self) -> None:
        self.shell.kill()
        self.shell.wait(60)
        os.close(self.keyboard)


@pytest.fixture(scope="module", params=SHELLS)
def terminal(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Terminal]:
    command, load = SHELLS[request.param]
    folder = tmp_path_factory.mktemp("shell")
    (folder / "_holdfast").write_text(run_cli({}, "completion", command.split()[0]).stdout)
    for name in ("policy.json", "app.toml"):
        (folder / name).touch()
    terminal = Terminal(command, folder)
    try:
        terminal.enter(f"{load}; holdfast loaded")
        yield terminal
    finally:
        terminal.close()


@pytest.mark.parametrize(("typed", "completed"), CASES)
def test_tab_completes_the_word(terminal: Terminal, typed: str, completed: str) -> None:
    assert terminal.enter(f"{typed}\t") == completed


def test_an_unknown_shell_is_refused() -> None:
    done = run_cli({}, "completion", "csh")
    assert done.returncode == 2 and done.stdout == ""
