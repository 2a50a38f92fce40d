"""Tests of when a rolled-back drive is rebuilt automatically and when it is reported as blocked."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

from node.base.limits import ROLLBACK_WARN_AFTER_S
from node.base.protocol.drive_ops import DriveFault
from node.services.repair.rollback_recovery import RollbackRecovery
from tests.fakes.virtual_time import LoopClock, run_virtual

ROLLED_BACK = SimpleNamespace(path="/a", drive_id=b"a", fault=DriveFault.ROLLED_BACK)
HEALTHY = SimpleNamespace(path="/b", drive_id=b"b", fault=None)


class Log:
    def warning(self, event, **fields):
        pass


def test_blocked_rollback_recovery_is_reported_after_a_delay(monkeypatch):
    online = {1, 2, 3}
    renewed = []

    async def renew(path):
        renewed.append(path)

    async def probe(_cluster, view, ops, deadline):
        return {slot: [None] for slot in ops if view.index == 0 or slot in online}

    monkeypatch.setattr(f"{RollbackRecovery.__module__}.run_ops_awaiting_slow_drives", probe)

    # The drive shares sets 0 and 1. Only the second is short of drives, like a set that it is not in.
    cluster = SimpleNamespace(
        views=[
            SimpleNamespace(index=index, geometry=SimpleNamespace(k=4), slots=[drive])
            for index, drive in enumerate([ROLLED_BACK, ROLLED_BACK, HEALTHY])
        ],
        nodes=("node1",),
        topology=SimpleNamespace(has_layout=True),
        voting_slots=lambda view: {1, 2, 3, 4},  # by heartbeats, which are late
    )
    dispatcher = SimpleNamespace(local_drives=lambda: [ROLLED_BACK, HEALTHY])

    async def scenario():
        clock = LoopClock()
        cluster.clock = clock
        rollback_recovery = RollbackRecovery(
            cluster, dispatcher, renew, AsyncMock(return_value=False), clock, Log()
        )
        await rollback_recovery.run_once()
        assert not rollback_recovery.stuck and not renewed
        await clock.sleep(ROLLBACK_WARN_AFTER_S)
        await rollback_recovery.run_once()
        assert list(rollback_recovery.stuck) == ["/a"]
        assert "only 3 drives of erasure set 1" in rollback_recovery.stuck["/a"]
        assert "`holdfast drive accept`" in rollback_recovery.stuck["/a"]
        online.add(4)
        await rollback_recovery.run_once()
        assert not rollback_recovery.stuck and renewed == ["/a"]

    run_virtual(scenario())
