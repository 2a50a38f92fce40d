"""Walks through the table of node.base.model.operation_pairs on real nodes, and checks the outcome of each cell."""

import pytest

from node.base.model.operation_pairs import RULES, Operation, Outcome, State, find_obstacle
from tests.cluster.life_cycle.owner import eventually
from tests.interop.long_operations import BUCKET, OPERATIONS, STATES, Refused, Store
from tests.servers.process import Servers, until

# These change the whole store, so each gets its own. The others, and any new one, run on one store.
ALONE = (
    Operation.TAKEOVER,
    Operation.LAYOUT_CHANGE,
    Operation.REBUILD,
    Operation.FINALIZE,
    Operation.JOIN,
    Operation.DRIVE_REPLACEMENT,
    Operation.STANDBY,
)
GROUPS = {each.name.lower(): [each] for each in ALONE}
GROUPS["others"] = [each for each in Operation if each not in ALONE]
# The test holds these states by pausing the job that the operation also needs.
PAUSED = {
    (Operation.LAYOUT_CHANGE, State.LAYOUT_CHANGE),
    (Operation.REBUILD, State.REBUILD),
    (Operation.DRIVE_REPLACEMENT, State.REBUILD),
}
# These can end the state: a move empties the set that is being rebuilt, and a set without a majority ignores a pause.
MAY_END = PAUSED | {
    (Operation.FINALIZE, State.UNFINALIZED_UPGRADE),
    (Operation.LAYOUT_CHANGE, State.REBUILD),
}
# Before finalizing, a layout changes only by pools of several nodes. tests/sim/test_sim_upgrade.py has this cell.
SIMULATED = ("finalize", State.LAYOUT_CHANGE)
# Only an empty store whose upgrade is finalized can become a standby.
IMPOSSIBLE = (("takeover", State.STANDBY), ("finalize", State.STANDBY))
CASES = [
    pytest.param(group, state, id=f"{group}-{state.name.lower()}")
    for state in State
    for group in GROUPS
    if (group, state) not in (SIMULATED, *IMPOSSIBLE)
]


def test_every_row_and_column_can_be_run():
    assert (OPERATIONS.keys(), STATES.keys()) == (set(Operation), set(State))


def assert_shown(store, obstacle):
    shown = store.show()
    assert obstacle.reason in shown and obstacle.remedy in shown, shown


def assert_no_problems(store):
    problems = store.fetch("status")["problems"]
    # CI keeps the drives of these servers on a tmpfs, which the node rightly reports.
    assert [each for each in problems if each["code"] != "DriveInMemory"] == []


def begin(store, operation, state):
    """Returns the check that the operation is done, or None if it was refused."""
    outcome, obstacle = RULES[operation, state].outcome, find_obstacle(operation, state)
    if outcome is Outcome.REFUSED:
        buckets = {bucket for bucket, _ in store.expected}
        with pytest.raises(Refused) as refusal:
            OPERATIONS[operation](store)
        store.expected = {name: body for name, body in store.expected.items() if name[0] in buckets}
        assert str(obstacle) in str(refusal.value)
        return None
    is_done = OPERATIONS[operation](store)
    if outcome is Outcome.WAITS:
        eventually(lambda: assert_shown(store, obstacle), 40)
        assert not is_done(), operation
    elif (operation, state) not in PAUSED:
        until(f"the {operation} during the {state}", is_done, step_s=0.5)
    return is_done


@pytest.mark.ci_cases("others-live_migration", "drive_replacement-takeover", "takeover-rebuild")
@pytest.mark.parametrize(("group", "state"), CASES)
def test_each_pair_has_the_outcome_in_the_table(group, state):
    operations = GROUPS[group]
    taken_over = [BUCKET] * (state is State.TAKEOVER) + ["taken"] * (group == "takeover")
    is_finalized = group != "finalize" and state is not State.UNFINALIZED_UPGRADE
    with Servers() as servers:
        store = Store(servers, taken_over, is_finalized)
        steps = STATES[state](store)
        lasts = next(steps)
        assert lasts()
        checks = {operation: begin(store, operation, state) for operation in operations}
        store.check_objects()
        assert (operations[0], state) in MAY_END or lasts()

        next(steps, None)
        for operation, is_done in checks.items():
            is_done = is_done or OPERATIONS[operation](store)
            until(f"the {operation} after the {state}", is_done, step_s=0.5)
        store.check_objects()
        eventually(lambda: assert_no_problems(store), 40)
