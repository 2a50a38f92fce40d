"""Imports are most of a command's CPU time, so everyday commands load only what they use."""

from __future__ import annotations

import re

import pytest

from tests.unit.cli.commands import CLUSTER, ROOT, Node, holdfast, node

assert node  # a fixture
COSTLY = (
    *("asyncio", "cryptography", "httpx", "pydantic", "rich", "chaos", "iam.model"),
    *("node.api", "node.cluster", "node.services", "node.storage_engine", "node.cli.serve"),
)


def find_imported(packages: tuple[str, ...], *words: str, **environment: str) -> list[str]:
    done = holdfast(*words, PYTHONPROFILEIMPORTTIME="1", **environment)
    assert done.returncode == 0, done.stderr[-500:]
    modules = re.findall(r"^import time:.*\| +(\S+)$", done.stderr, re.M)
    assert "node.cli.catalog" in modules
    return [name for name in modules if any(f"{name}.".startswith(f"{p}.") for p in packages)]


@pytest.mark.parametrize("word", ["--help", "-h", "help"])
def test_the_list_of_commands_loads_none_of_them(word: str) -> None:
    assert not find_imported((*COSTLY, "typer", "msgspec", "node.base.config"), word)


def test_status_loads_neither_the_server_nor_other_commands(node: str) -> None:
    Node.answers = {"/admin/v1/cluster": (200, CLUSTER)}
    others = ("node.cli.buckets", "node.cli.heal", "node.cli.layout", "node.cli.help_examples")
    assert not find_imported((*COSTLY, *others), "status", "--console", node, **ROOT)
