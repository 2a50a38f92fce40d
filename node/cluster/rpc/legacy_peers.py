"""Admits peers of version 0.2.0 and refuses those of 0.1.0, which are outside the upgrade window.

Both versions have the same handshake, and only their heartbeats differ. A link to or from either therefore waits for
a heartbeat of that incarnation. A refused peer gets no link and counts as offline, so the quorums keep the data safe
as in a network partition.
"""

from __future__ import annotations

from node.cluster.rpc.auth import IncarnationTable
from node.cluster.rpc.errors import TOO_OLD, PeerRefused
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.runtime.interfaces import Clock

# A handshake may overtake the first heartbeat. Its caller waits 2 s.
_HEARTBEAT_WAIT_S = 1.5
_POLL_S = 0.05


def is_supported(beat: pb.Beat) -> bool:
    """Returns whether the sender runs 0.2.0 or newer. 0.2.0 publishes this value at any feature level."""
    return beat.proves_first or "newest_level" in beat.versions


def is_too_old(beat: pb.Beat) -> bool:
    """Returns whether the sender runs 0.1.0. Both versions publish "listed" after their levels."""
    return "listed" in beat.versions and not is_supported(beat)


def too_old_error(peer: str) -> PeerRefused:
    return PeerRefused(
        TOO_OLD,
        f"{peer} runs Holdfast 0.1.0, which is too old to work with nodes newer than 0.2.0: "
        "stop all 0.1.0 nodes and start them with the new version, or run 0.2.0 on every node first",
    )


async def wait_until_admitted(
    incarnations: IncarnationTable, clock: Clock, peer: str, incarnation: int
) -> bool:
    """Returns whether a heartbeat shows in time that the peer runs 0.2.0. Raises PeerRefused if it is too old."""
    deadline = clock.monotonic() + _HEARTBEAT_WAIT_S
    while not incarnations.is_running_legacy_peer(peer, incarnation, clock.monotonic()):
        if incarnations.is_too_old(peer, incarnation):
            raise too_old_error(peer)
        if clock.monotonic() >= deadline:
            return False
        await clock.sleep(_POLL_S)
    return True
