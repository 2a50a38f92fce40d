"""The standby commands change roles and delete data only when told to, and stop waiting with a reason."""

from __future__ import annotations

import json
from typing import Any

import pytest

from node.app.status.standby import describe_standby
from node.base.model.standby import Role, StandbyStatus, Verification
from node.cli.standby import waiting
from tests.fakes.standby_status import NOW_S, make_status
from tests.unit.cli.commands import ROOT, Node, node, run

__all__ = ["node"]
PATH = "/admin/v1/standby"
CAUGHT_UP = make_status(now_s=NOW_S + 1, complete_until_s=NOW_S)


class Script(dict[str, Any]):
    """Returns the responses of a list in turn, and then keeps returning its last one."""

    def get(self, path: str, default: Any = None) -> Any:
        found = super().get(path, default)
        return (found.pop(0) if found[1:] else found[0]) if isinstance(found, list) else found


def respond(status: StandbyStatus) -> tuple[int, Any]:
    return 200, describe_standby(status).model_dump()


def script(*statuses: StandbyStatus, reason: str = "") -> None:
    first = respond(statuses[0])
    Node.answers = Script({PATH: [respond(each) for each in statuses], f"{PATH}/promote": first})
    Node.answers[f"{PATH}/verify"] = first
    plan = {"planned": not reason, "reason": reason, "status": first[1]}
    Node.answers[f"{PATH}/promote/plan"] = 200, plan


def standby(node: str, *words: str) -> tuple[int, str]:
    result = run("standby", *words, "--console", node, **ROOT)
    return result.exit_code, f"{result.output}{result.exception or ''}"


def list_promotions() -> list[bool]:
    return [
        json.loads(body)["failover"] for _, path, _, body in Node.asked if path.endswith("/promote")
    ]


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "POLL_S", 0.0)
    monkeypatch.setattr(waiting, "FAULT_TIMEOUT_S", 0.05)


@pytest.mark.parametrize(
    ("status", "reason", "words", "code", "promotions"),
    [
        (make_status(), "", [], 1, []),
        (make_status(), "", ["--yes"], 0, [False]),
        (make_status(), "", ["--force"], 1, []),
        (make_status(), "", ["--force", "--yes"], 0, [True]),
        (make_status(), "no response", [], 1, []),
        (make_status(), "no response", ["--yes"], 0, [True]),
        (make_status(complete_until_s=0.0), "", ["--yes"], 0, [False]),
        (make_status(complete_until_s=0.0), "no response", ["--yes"], 1, []),
        (make_status(complete_until_s=0.0), "no response", ["--yes", "--force"], 0, [True]),
        (make_status(Role.PRIMARY), "", ["--yes", "--force"], 0, []),
        (StandbyStatus(now_s=NOW_S), "", ["--yes", "--force"], 1, []),
    ],
)
def test_a_promotion_is_of_the_kind_that_was_confirmed(
    node: str,
    status: StandbyStatus,
    reason: str,
    words: list[str],
    code: int,
    promotions: list[bool],
) -> None:
    script(status, CAUGHT_UP, reason=reason)
    assert (standby(node, "promote", *words)[0], list_promotions()) == (code, promotions)


def test_a_failed_switch_never_becomes_a_failover(node: str) -> None:
    script(make_status(), make_status(contact_error="refused"))
    assert (standby(node, "promote", "--yes")[0], list_promotions()) == (1, [])
    script(make_status(), CAUGHT_UP)
    Node.answers[f"{PATH}/promote"] = 503, {"code": "ServiceUnavailable", "message": "too slow"}
    assert (standby(node, "promote", "--yes")[0], list_promotions()) == (1, [False])


def test_a_failover_names_the_time_of_the_last_certain_write(node: str) -> None:
    script(
        make_status(complete_until_s=NOW_S - 600, not_covered=("a webhook",)), reason="it is off"
    )
    output = standby(node, "promote")[1]
    assert all(each in output for each in ("it is off", "2027-01-15 07:50:00 UTC", "a webhook"))


@pytest.mark.parametrize(
    ("later", "code", "text"),
    [
        (CAUGHT_UP, 0, "read-only standby"),
        (make_status(is_stopped=True, error="rolled back"), 1, "holdfast standby promote"),
        (make_status(contact_error="connection refused"), 1, "connection refused"),
        (make_status(error="a drive is full"), 1, "a drive is full"),
        (make_status(), 1, "stopped waiting"),
        (StandbyStatus(now_s=NOW_S), 1, "no standby"),
    ],
)
def test_waiting_succeeds_only_when_the_earlier_writes_are_there(
    node: str, later: StandbyStatus, code: int, text: str
) -> None:
    script(make_status(), make_status(now_s=NOW_S + 0.5, complete_until_s=NOW_S - 0.1), later)
    found, output = standby(node, "--wait", "--timeout", "1")
    assert found == code and text in output


def test_verify_ignores_a_comparison_that_began_earlier(node: str) -> None:
    def compared(started_s: float, keys: int) -> StandbyStatus:
        done = Verification(started_s=started_s, finished_s=NOW_S + 1, keys=keys, corrected=0)
        return make_status(verification=done)

    script(make_status(), compared(NOW_S - 1, 11), compared(NOW_S, 22))
    code, output = standby(node, "verify")
    assert code == 0 and "22 keys" in output


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (make_status(), 0),
        (make_status(not_covered=("a webhook",)), 0),
        (make_status(complete_until_s=0.0), 1),
        (make_status(complete_until_s=NOW_S - 400), 1),
        (StandbyStatus(now_s=NOW_S), 1),
    ],
)
def test_check_passes_only_with_a_complete_standby(
    node: str, status: StandbyStatus, code: int
) -> None:
    script(status)
    assert (standby(node, "--check")[0], standby(node)[0]) == (code, 0)


def test_the_token_can_be_captured_and_travels_only_in_a_body(node: str) -> None:
    Node.answers[f"{PATH}/invite"] = 200, {"token": "secret", "expires_s": NOW_S}
    Node.answers[f"{PATH}/follow"] = respond(make_status())
    result = run("standby", "invite", "--console", node, **ROOT)
    assert result.stdout == "secret\n" and "secret" not in result.stderr.replace("it secret", "")
    assert standby(node, "follow", result.stdout)[0] == 0
    _, path, _, body = Node.asked[-1]
    assert (path, json.loads(body)["token"]) == (f"{PATH}/follow", "secret")


@pytest.mark.parametrize(("words", "deletions"), [(["unsent", "--discard"], 2), (["remove"], 1)])
def test_nothing_is_deleted_without_confirmation(
    node: str, words: list[str], deletions: int
) -> None:
    script(make_status(Role.PRIMARY, own_unsent=2))
    Node.answers[f"{PATH}/unsent"] = [(200, {"more": True}), (200, {"more": False})]  # type: ignore[assignment]
    for extra, code, count in ([], 1, 0), (["--yes"], 0, deletions):
        assert standby(node, *words, *extra)[0] == code
        assert [method for method, *_ in Node.asked].count("DELETE") == count
