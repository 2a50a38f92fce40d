"""Checks that the commit protocol is safe in the model, and unsafe without any one of its rules."""

from __future__ import annotations

import pytest

from tests.model.commit_model import FIXED, Model, list_runs, main, run_job

QUICK_STATES = 3_000
QUICK_STEPS = 600  # of random walks
# These counterexamples need more states than a quick run allows, so only the full run finds them.
SLOW = {
    "AS WRITTEN: 2 if-match both acknowledged",
    "conditional with a higher base, no fence",
    "forward overrides the base check",
    "carry to a new epoch while a rival may have W",
    "tombstone gc without floor",
    "asked again once per epoch, not after each answer",
    "record below a floor not asked again",
    "carry to a new epoch while writers retry",
}
SAFE = [(name, kw, limit) for name, kw, bad, limit in list_runs() if not bad]
BROKEN = [(name, kw, limit) for name, kw, bad, limit in list_runs() if bad and name not in SLOW]


@pytest.mark.parametrize(("name", "kw", "limit"), SAFE, ids=[s[0] for s in SAFE])
def test_the_rules_hold(name: str, kw: dict, limit: int) -> None:
    _, _, states, _, why, trace, *_ = run_job(
        (name, kw, False, QUICK_STATES if limit > 0 else -QUICK_STEPS)
    )
    assert why is None, "\n".join(map(str, [why, *trace]))
    assert states > 10


@pytest.mark.parametrize(("name", "kw", "limit"), BROKEN, ids=[b[0] for b in BROKEN])
def test_without_the_rule_a_counterexample_is_found(name: str, kw: dict, limit: int) -> None:
    *_, why, trace, _, _ = run_job((name, kw, True, limit))
    assert why, "nothing found"
    assert len(trace) >= 3


# A resolver completes a write whose own commits are delayed, another write replaces it, and the commits arrive.
TAKEN_TWICE = (
    "guess0 commits 33 base 16",
    "commit guess0 33 base 16 yes",
    "settle1 reads",
    "settle1 reads",
    "settle1 completes forward 33",
    "commit guess0 33 base 16 yes",
    "settle1 reads",
    "settle1 reads",
    "settle1 settles on 33",
    "guess2 commits 51 base 40",
    *["commit guess2 51 base 40 yes"] * 3,
    *["decided 51"] * 2,
    *["commit guess0 33 base 16 NO"] * 2,
    "guess0 retries",
)


@pytest.mark.parametrize("taken_once", [0, 1])
def test_duplicate_commit_does_not_prove_the_write_aborted(taken_once: int) -> None:
    rules = dict(FIXED, taken_once=taken_once)
    ops = ("guess", "settle", "guess")
    model = Model(n=3, k=1, w=2, ops=ops, rules=rules, attempts=2, blinks=0, copies=1)
    taken, why = model.follow(TAKEN_TWICE)
    if taken_once:
        assert why is None and taken == len(TAKEN_TWICE) - 2, "the second no is a yes"
    else:
        assert why == "a decided write is written again"


@pytest.mark.parametrize("admits", [0, 1])
def test_refusal_by_a_restarted_drive_is_no_proof(admits: int) -> None:
    """Follows the same trace with a drive that restarted before the delayed commit arrived."""
    rules = dict(FIXED, admits_forgetting=admits)
    ops = ("guess", "settle", "guess")
    model = Model(n=3, k=1, w=2, ops=ops, rules=rules, attempts=2, blinks=0, copies=1, forgets=1)
    taken, why = model.follow(TAKEN_TWICE)
    if admits:
        assert why is None and taken == len(TAKEN_TWICE) - 2, "the second no is a perhaps"
    else:
        assert why == "a decided write is written again"


@pytest.mark.full
@pytest.mark.timeout(1200)
def test_the_whole_suite(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.argv", ["commit_model"])
    with capsys.disabled():
        assert main() == 0
