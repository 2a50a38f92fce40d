"""Types the commands of the guides to a mirror and to replacing a drive, and compares what they print."""

from __future__ import annotations

import re
import shutil

import pytest

from tests.cluster.guide_shell import HOME, GuideShell
from tests.servers.process import Servers, until
from tests.unit.project import documents

pytestmark = pytest.mark.timeout(400)

# The guides show a terminal and a disk for each drive, whereas the test has a pipe and folders on one disk.
_DIFFERS = re.compile(
    r"Capacity:|Redundancy:|Tip:|Data to move:| +\(now:|Apply this plan|\.\.\.$|/mnt/"
)


def list_lines(text: str) -> list[str]:
    masked = re.sub(r"(?<![+\d])\d[\d.,]*(?![+\d])(?: (?:[KMGT]iB|B|s)\b)?", "#", text)
    return [" ".join(line.split()) for line in masked.splitlines() if line.strip()]


def follow(shell: GuideShell, page: str, begin: str, end: str) -> None:
    """Runs the transcripts between two texts, and expects each line that they show."""
    text = documents.read_document(f"docs/operate/{page}.md")
    section = text[text.index(begin) :].partition(end)[0]
    blocks = [each.text for each in documents.parse_blocks(section) if each.language == "console"]
    steps = re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", "".join(blocks), re.MULTILINE)
    assert steps, begin
    for command, shown in steps:
        output = shell.run(f"{command} --yes" if "[y/N]" in shown else command)
        printed = list_lines(output.replace(f"{HOME}/", "/mnt/"))
        same = "\n".join(line for line in shown.splitlines() if not _DIFFERS.match(line))
        assert [line for line in list_lines(same) if line not in printed] == [], (command, printed)


def test_make_a_mirror_and_replace_its_first_drive():
    with Servers() as servers:
        shell = GuideShell(servers)
        shell.replacements["/mnt/"] = f"{shell.home}/"
        first, second = shell.home / "disk1", shell.home / "disk2"
        shell.run("holdfast serve /mnt/disk1")
        shell.run("holdfast bucket create photos")
        shell.run(
            ". /mnt/disk1/holdfast.env; "
            "export AWS_ACCESS_KEY_ID=$HOLDFAST_ROOT_USER AWS_SECRET_ACCESS_KEY=$HOLDFAST_ROOT_PASSWORD"
        )
        shell.run("seq 100000 > cat.jpg; aws s3 cp cat.jpg s3://photos/")
        second.mkdir()
        follow(shell, "mirror", "## Make the mirror", "## What a mirror")

        shell.run("holdfast serve /mnt/disk1 /mnt/disk2")
        # Let the original play the guide's failed drive, so that only the mirror's copy is left.
        shell.replacements = {"/mnt/disk2": str(first), **shell.replacements}
        shutil.rmtree(first.rename(shell.home / "failed"), ignore_errors=True)
        first.mkdir()
        until("the empty drive", lambda: "unformatted" in shell.run("holdfast drive list"), 60, 1)
        follow(shell, "replace", "## Replace a drive\n", "### Check the result")
        until(
            "the rebuild", lambda: "are healthy" in shell.run("holdfast heal --scan || true"), 60, 1
        )
        follow(shell, "replace", "### Check the result", "## Replace a failed")
        assert shell.run("holdfast drive list").count(" online ") == 2
        shell.run("aws s3 cp s3://photos/cat.jpg - | cmp - cat.jpg")
