"""`finish` and `reclaim` check all buckets before they delete, and `migrate` exits with 0 only if it did its job."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.cli.commands import ROOT, Node, node, run  # noqa: F401

PATH = "/admin/v1/migrations"


def script(**changes: dict[str, Any]) -> None:
    """Each bucket is a verified takeover without losses, unless it is changed."""
    common = {"source": "s", "begun_s": 0, "state": "resting", "task": "verify", "takeover": True}
    rows = {name: {**common, "bucket": name, **change} for name, change in changes.items()}
    Node.answers = {PATH: (200, {"migrations": list(rows.values())})}
    for name, row in rows.items():
        Node.answers[f"{PATH}/{name}/losses"] = (200, {"losses": row.get("losses", [])})
        Node.answers[f"{PATH}/{name}/finish"] = (200, row | {"state": "working"})


def migrate(console: str, *words: str) -> tuple[int, list[str]]:
    """Returns the exit code, and the changes that the command requested."""
    code = run("migrate", *words, "--console", console, **ROOT).exit_code
    return code, [path.removeprefix(PATH) for method, path, *_ in Node.asked if method == "POST"]


def test_one_unverified_takeover_stops_all(node: str) -> None:  # noqa: F811
    script(a={}, b={"unproven": "1 difference"})
    assert migrate(node, "finish", "--all") == (1, [])
    assert migrate(node, "finish", "--all", "--force") == (0, ["/a/finish", "/b/finish"])


def test_each_loss_must_be_accepted(node: str) -> None:  # noqa: F811
    script(a={}, b={"losses": [{"name": name, "text": name} for name in ("objects", "identities")]})
    for command in (("finish", "--all"), ("reclaim", "--all", "--yes")):
        assert migrate(node, *command, "--accept-loss", "identities") == (1, [])
    accepted = ("--accept-loss", "identities,objects")
    assert migrate(node, "finish", "--all", *accepted) == (0, ["/a/finish", "/b/finish"])


def test_finish_fails_if_the_takeover_does_not_end(node: str) -> None:  # noqa: F811
    script(a={})
    Node.answers[f"{PATH}/a"] = (200, Node.answers[PATH][1]["migrations"][0])
    assert migrate(node, "finish", "a") == (1, ["/a/finish"])


@pytest.mark.parametrize("command", ["verify", "switch", "reclaim --yes"])
def test_a_task_for_all_buckets_fails_if_there_is_none(node: str, command: str) -> None:  # noqa: F811
    script()
    assert migrate(node, *command.split(), "--all") == (1, [])


def test_forced_finish_warns_of_what_is_not_copied(node: str) -> None:  # noqa: F811
    script(a={"whole": True}, b={})
    output = run("migrate", "finish", "--all", "--force", "--console", node, **ROOT).output
    assert "b was not fully copied" in output and "a was not" not in output
