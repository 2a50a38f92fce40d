"""`holdfast plan` for drives of different sizes."""

import pytest
from typer.testing import CliRunner

from node.base.errors import ConfigError
from node.cli.app import app


def plan(words):
    return CliRunner().invoke(app, ["plan", *words.split()], env={"COLUMNS": "200"})


@pytest.mark.parametrize(
    ("words", "row"),
    [
        ("--node 2x4TiB,8TiB,8TiB,16TiB", "2+1 24 TiB (60%) 2 1 drive 1 drive"),
        ("--node 4TiB", "1+0 4 TiB (100%) 1 nothing nothing"),
        ("--node 4TiB,8TiB --parity 0", "1+0 8 TiB (67%) 1"),
        ("--nodes 5 --code 8+8", "8+8 10 TiB (50%) 5 2 nodes or 8 drives 1 node or 7 drives"),
        ("--nodes 3 --drives 1 --sites 3 --code 2+1", "2+1 2 TiB (67%) 1 1 site"),
        ("--node a=2T --node a=2T --node b=4T --node c=8T --parity 1", "2+1 8 TiB (50%) 2 1 site"),
    ],
)
def test_capacity_and_tolerance(words, row):
    assert row in " ".join(plan(words).stdout.split())


@pytest.mark.parametrize(
    "words",
    [
        "big",
        "4TB,",
        "4TB,0",
        "4,8",
        "65x4TB",
        "a=4TB --node 4TB",
        "4TB --code 1+1",
        "4TB --parity 9",
        "4x4TB --code 1+3",
        "4x4TB --code two",
        "4x4TB --code 2+2 --parity 1",
        "4TB --nodes 4",
    ],
)
def test_bad_input_is_refused(words):
    assert isinstance(plan(f"--node {words}").exception, ConfigError)
