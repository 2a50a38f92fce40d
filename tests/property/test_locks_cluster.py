"""Checks mutual exclusion and liveness of the distributed locks in a simulated cluster."""

from __future__ import annotations

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from locks.messages import Acquire, Granted, LockMode, Owner
from locks.round import write_quorum
from locks.table import LockTable
from tests.fakes.retained_items import count_retained
from tests.property.locks_cluster import Cluster, Faults

_SEEDS = st.integers(0, 2**32 - 1)


@settings(max_examples=40, deadline=None)
@given(seed=_SEEDS, servers=st.integers(1, 5), learn=st.booleans())
@example(seed=3817, servers=3, learn=True)  # a restarted server had learned two claims to one lock
def test_locks_are_exclusive_and_all_clients_progress_after_faults(
    seed: int, servers: int, learn: bool
) -> None:
    cluster = Cluster(seed, servers=servers, clients=6, faults=Faults(learn=learn))
    cluster.run(60.0)
    cluster.stop_faults()
    cluster.run(75.0)
    wins = [client.wins for client in cluster.clients]
    cluster.run(200.0)
    assert all(client.wins > before for client, before in zip(cluster.clients, wins, strict=True))
    for client in cluster.clients:
        client.done = True
    cluster.run(240.0)
    for server in cluster.servers.values():
        assert server.front.table.size == 0
        assert count_retained(server.front) == count_retained(server.front.table)


@settings(max_examples=15, deadline=None)
@given(seed=_SEEDS)
def test_without_faults_no_grant_outlives_its_lock(seed: int) -> None:
    """Late grants of lost rounds must be released."""
    cluster = Cluster(seed, servers=4, clients=8, faults=Faults())
    cluster.stop_faults()
    cluster.run(20.0)
    for client in cluster.clients:
        client.done = True
        client.start()
    cluster.run(20.0 + 20.0 + 1.0)  # the longest hold; far less than a lease after it
    assert all(client.keeper is None for client in cluster.clients)
    assert sum(client.wins for client in cluster.clients) > 0
    for server in cluster.servers.values():
        assert server.front.table.size == 0


@pytest.mark.parametrize("fault", ["no recovery", "read quorum too small"])
def test_checker_detects_a_disabled_rule(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """With either rule switched off, some seed must produce two holders."""
    if fault == "no recovery":
        monkeypatch.setattr("locks.recovery.Recovery.is_over", lambda self, now_s: True)
    else:
        monkeypatch.setattr(
            "locks.round.quorum_of",
            lambda mode, servers: servers // 2 + 1 if mode is LockMode.WRITE else 1,
        )
    faults = Faults(restart_every_s=4.0, late=0.4)
    for seed in range(400):
        cluster = Cluster(seed, servers=3, clients=6, faults=faults)
        try:
            cluster.run(60.0)
        except AssertionError as error:
            assert "both hold" in str(error)
            return
    pytest.fail(f"{fault}: not seen")


@pytest.mark.parametrize(("settle_s", "both_win"), [(2.0, False), (0.0, True)])
def test_a_restarted_server_waits_for_rounds_that_began_before(
    settle_s: float, both_win: bool
) -> None:
    """A client collects grants while the server that gave the first one restarts. Random runs rarely hit this."""
    first, second = Owner("a", 1, 1), Owner("b", 1, 1)

    def granted(server: LockTable, owner: Owner, now_s: float) -> bool:
        wanted = Acquire(("object:a",), LockMode.WRITE, owner, 0.9, False)
        return isinstance(server.acquire(wanted, now_s), Granted)

    old, left, right = (LockTable(0.0, 1, settle_s=settle_s) for _ in range(3))
    for server in (old, left, right):
        server.skip_recovery()
    wins = {first: [granted(old, first, 0.1)], second: []}
    new = LockTable(0.2, 2, peers=("left", "right"), settle_s=settle_s)
    for name, peer in (("left", left), ("right", right)):
        new.adopt_table(name, peer.export_table(0.3).entries, 0.3, asked_s=0.3)
    wins[second] = [granted(new, second, 0.4), granted(left, second, 0.4)]
    wins[first].append(granted(right, first, 0.5))
    assert all(sum(grants) >= write_quorum(3) for grants in wins.values()) is both_win
