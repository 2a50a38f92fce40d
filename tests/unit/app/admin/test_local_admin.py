"""Tests how a node handles the admin requests of its peers."""

from __future__ import annotations

from types import SimpleNamespace

import msgspec
import pytest

from node.app.admin.local_admin import LocalAdmin
from node.app.admin.messages import ActivateDriveRequest
from node.app.status.local_report import LocalReporter
from node.base.errors import Unavailable
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.runtime.system.idle_pacer import IdlePacer


async def test_empty_drive_can_be_accepted_before_the_engine_exists() -> None:
    accepted = []

    async def accept(index: int) -> None:
        accepted.append(index)

    drive = LocalDriveStatus(
        index=0,
        path="/a",
        label="0-0",
        drive_id=b"",
        state=DriveState.UNFORMATTED,
        detail="",
        usage=None,
        checked_at=0.0,
    )
    node = SimpleNamespace(
        maintenance=None,
        engine=None,
        audit=None,
        health=None,
        settings=SimpleNamespace(node="a:1", volumes=(), alert_urls=(), replication_targets={}),
    )
    node.core = node.formation = node
    node.clock = SimpleNamespace(monotonic=lambda: 0.0)
    node.guard = SimpleNamespace(pacer=IdlePacer(node.clock))
    node.dispatcher = SimpleNamespace(local_drives=lambda: (drive,), damaged_slots=list)
    node.drive_paths = ("/a",)
    node.bootstrap = SimpleNamespace(cluster=None, left_empty={0}, accept_empty_drive=accept)
    copies = SimpleNamespace(list_rival_nodes=lambda *_: [], list_returned_nodes=list)
    node.bootstrap.local, node.bootstrap.finder = (), SimpleNamespace(copies=copies)
    reporter = LocalReporter(node)
    reporter.setting_digests = {}
    admin = LocalAdmin(node, reporter)  # type: ignore[arg-type]
    request = msgspec.msgpack.encode(ActivateDriveRequest("/a", force=True))
    with pytest.raises(Unavailable):
        await admin.handle_admin_request(None, request)
    assert accepted == []
    node.bootstrap.cluster = SimpleNamespace(is_alone_in_set=lambda *_: False)
    await admin.handle_admin_request(None, request)
    assert accepted == [0]
