"""`holdfast clock` shows a jump, and confirms it only when told to."""

from node.api.admin import models
from tests.unit.cli.commands import ROOT, Node, node, run

__all__ = ["node"]


def test_a_jump_is_confirmed_only_with_yes(node: str) -> None:
    status = models.ClockStatus(trusted_s=1.8e9, system_s=1.9e9, jumped=True, nodes={"n:1": 1.9e9})
    confirmed = status.model_dump() | {"trusted_s": 1.9e9, "moved_s": 1e8}
    Node.answers["/admin/v1/clock"] = (200, status.model_dump())
    Node.answers["/admin/v1/clock/confirm"] = (200, confirmed)
    for words, code, methods, text in (
        (["status"], 0, ["GET"], "holdfast clock confirm"),
        (["confirm"], 1, ["GET"], "1157 d"),
        (["confirm", "--yes"], 0, ["GET", "POST"], "now 2030-03-17"),
    ):
        Node.asked.clear()
        result = run("clock", *words, "--console", node, **ROOT)
        assert (result.exit_code, [method for method, *_ in Node.asked]) == (code, methods)
        assert text in result.output
