"""Types the commands of a page of the manual into a shell, and compares their output with what the page shows.

A `console` block is a transcript. "$ " starts a command, which a backslash continues, and the lines below are its
output. A line "..." stands for any lines. A command that ends with "# fails" must fail, and every other must succeed.
Another block is saved as a file if the sentence before it ends with "as `NAME`:". `holdfast serve` replaces the running
node. Numbers, times, random ids and the order of lines may differ.
With UPDATE_GUIDES=1, output that differs is written to the page.
"""

from __future__ import annotations

import os
import pty
import re
import select
import shlex
import subprocess
import tempfile
import tty
from collections.abc import Iterator
from pathlib import Path
from textwrap import dedent, indent

from tests.servers.process import PROGRAM, ROOT, START_S, Servers, find_program, free_port, stop

HOME = "/home/user"
_BLOCK = re.compile(r"(?:as\s`([^`]+)`:\n\n)?^( *)```(\w*)\n(.*?)^\2```$", re.M | re.S)
_STEP = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.M)
# The page shows the n-th credential of a kind that it meets as the prefix, padded with zeros, and n.
_CREDENTIALS = {
    "EXAMPLEACCESSKEY": re.compile(r"(?<![\w+/-])[A-Z0-9]{20}(?![\w+-])"),
    "example-root-secret-key-": re.compile(r"(?<![\w/-])[0-9a-f]{40}(?![\w/-])"),
    "example-secret-key-": re.compile(r"(?<![\w+/-])(?=\S*[A-Z])[A-Za-z0-9+/_-]{40}(?![\w+/-])"),
}
_VARIABLE = re.compile(
    r"(?<=-key-)\w{8}\b|\b[0-9a-f]{8,}\b|\b(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun), \d+ \w+|"
    r"\b(?:just now|\d[\d,.]* ?(?:[KMGT]iB|bytes?|B|m?s|seconds?|min|minutes?)\b(?: ago)?)|\d[\d,.]*"
)
# Tests listen only on the loopback address, whereas the manual shows the default.
_OTHER_ADDRESSES = " (and this machine's other addresses)"


class GuideShell:
    """A user's shell in an empty home folder. `replacements` maps a text in the manual to the real one."""

    def __init__(self, servers: Servers) -> None:
        self.servers, self.port = servers, free_port(3)
        self.node: subprocess.Popen[bytes] | None = None
        # TMPDIR may be in memory, and a node would then print warnings that the manual does not show.
        self.home = Path(servers.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        self.replacements = {
            HOME: str(self.home),
            ":9000": f":{self.port}",
            ":9001": f":{self.port + 1}",
        }
        self._state = servers.dir / ".shell-state"
        self._state.touch()
        clients = find_program("aws").parent
        self._environment = servers.env | {
            "PATH": f"{PROGRAM.parent}:{clients}:{servers.env['PATH']}",
            "HOME": str(self.home),
            "COLUMNS": "110",
            "HOLDFAST_S3_LISTEN": f"127.0.0.1:{self.port}",
            "HOLDFAST_ENDPOINT": f"http://127.0.0.1:{self.port}",
            "HOLDFAST_WORKERS": "1",
            "HOLDFAST_DRIVE_RESERVE": "100MiB",
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.port}",
        }

    def follow(self, page: str, begin: str = "", end: str = "\0") -> None:
        """Runs the transcripts of the page, from the text `begin` up to the text `end`."""
        for prefix in _CREDENTIALS:
            for example in [each for each in self.replacements if each.startswith(prefix)]:
                del self.replacements[example]
        text = (ROOT / page).read_text()
        section = text[text.index(begin) :].partition(end)[0]
        assert "```console" in section, f"{page} has no transcript there"
        updated = _BLOCK.sub(lambda block: self._follow_block(page, block), section)
        if updated != section:
            (ROOT / page).write_text((ROOT / page).read_text().replace(section, updated))

    def run(self, command: str) -> str:
        """Runs a command as the manual would give it, and returns its output as the manual would show it."""
        for example, real in self.replacements.items():
            command = command.replace(example, real)
        state = shlex.quote(str(self._state))
        if command.startswith("holdfast serve"):
            return self._as_example(self._serve(f". {state}; exec {command}"))
        done = subprocess.run(
            ["bash", "-c", f". {state}; {command}\ncode=$?; export -p > {state}; exit $code"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=self.home,
            env=self._environment,
            timeout=START_S,
        )
        output = done.stdout.decode()
        assert bool(done.returncode) == command.endswith("# fails"), f"$ {command}\n{output}"
        return self._as_example(output)

    def _follow_block(self, page: str, block: re.Match[str]) -> str:
        file, margin, language, body = block.groups()
        if language == "console":
            steps = "".join(self._follow_steps(page, dedent(body)))
            return block[0].replace(body, indent(steps, margin))
        if file:
            content = dedent(body)
            for example, real in self.replacements.items():
                content = content.replace(example, real)
            (self.home / file.removeprefix("~/")).write_text(content)
        return block[0]

    def _follow_steps(self, page: str, transcript: str) -> Iterator[str]:
        for command, shown in _STEP.findall(transcript):
            output = self.run(command)
            if not _matches(shown, output):
                assert os.environ.get("UPDATE_GUIDES"), (
                    f"{page}: $ {command}\nshows:\n{shown}\nbut prints:\n{output}"
                )
                shown = output
            yield f"$ {command}\n{shown}"

    def _serve(self, script: str) -> str:
        """Starts a node with its output on a terminal, and returns its banner."""
        if self.node is not None:
            stop(self.node)
        ours, theirs = pty.openpty()
        tty.setraw(theirs)
        self.servers.callback(os.close, ours)
        self.node = subprocess.Popen(
            ["bash", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=theirs,
            stderr=theirs,
            cwd=self.home,
            env=self._environment | {"HOLDFAST_LOG_LEVEL": "error"},  # nothing reads a later log
        )
        os.close(theirs)
        self.servers.callback(stop, self.node)
        text = ""
        while not (banner := re.search(r"^Holdfast \S+ is ready.*\n\n\Z", text, re.M | re.S)):
            assert select.select([ours], [], [], START_S)[0], f"no banner:\n{text}"
            try:
                text += os.read(ours, 65536).decode()
            except OSError:
                raise AssertionError(f"the node has exited:\n{text}") from None
        return banner[0]

    def _as_example(self, output: str) -> str:
        for prefix, pattern in _CREDENTIALS.items():
            for real in pattern.findall(output.replace("=", " ")):
                if real not in self.replacements.values():
                    number = sum(each.startswith(prefix) for each in self.replacements) + 1
                    self.replacements[f"{prefix}{number:0{len(real) - len(prefix)}}"] = real
        for example, real in self.replacements.items():
            output = output.replace(real, example)
        # A terminal shows only what follows the last carriage return of a line.
        lines = [line.rstrip().rpartition("\r")[2] for line in output.split("\n")]
        text = "\n".join(lines).strip("\n")
        return text and f"{text}\n"


def _matches(shown: str, output: str) -> bool:
    def list_lines(text: str) -> list[str]:
        masked = _VARIABLE.sub("#", text.replace(_OTHER_ADDRESSES, ""))
        return [" ".join(line.split()) + "\n" for line in masked.splitlines() if line.strip()]

    expected, found = list_lines(shown), list_lines(output)
    pattern = "".join(r"(?:.*\n)*" if line == "...\n" else re.escape(line) for line in expected)
    return sorted(expected) == sorted(found) or re.fullmatch(pattern, "".join(found)) is not None
