"""The status of a healthy link, which tests change field by field."""

from __future__ import annotations

from typing import Any

from node.base.model.standby import Role, StandbyProgress, StandbyStatus, Verification

NOW_S = 1.8e9
PEER_URL = "http://other:9000"


def make_status(role: Role = Role.STANDBY, **change: Any) -> StandbyStatus:
    """`change` may name fields of the status and of its progress."""
    verified = Verification(started_s=NOW_S - 70, finished_s=NOW_S - 60, keys=9, corrected=0)
    progress = {"complete_until_s": NOW_S - 1, "verification": verified}
    progress |= {
        name: change.pop(name) for name in StandbyProgress.__struct_fields__ if name in change
    }
    link = {"now_s": NOW_S, "since_s": NOW_S - 1e6, "contact_s": NOW_S, "peer_urls": (PEER_URL,)}
    return StandbyStatus(role=role, term=1, progress=StandbyProgress(**progress), **link | change)
