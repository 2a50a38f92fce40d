"""Estimates how many file descriptors a node's processes need, and checks the limit against that."""

from __future__ import annotations

from node.base.limits import MAX_CONNECTIONS
from node.runtime.guard.policy import PEER_METHODS, STREAMS

_BASE_FILES = 512  # listeners, peer lanes, remote targets and the event loop
_FILES_PER_DRIVE = 3  # its socket, handoff socket and acknowledgement record
_FILES_PER_WORKER = 4  # its channel, handoff socket, listener and arena
# Descriptors in transit between processes also count against the sender's limit. Connecting a worker to a drive
# sends both ends of a socket and the worker's arena, and they stay in transit until the drive process has started.
_FILES_PER_HANDOFF = 3


def estimate_open_files(workers: int, drives: int) -> int:
    """Returns the need of the main process at full load. The limit is per process, and the others need less."""
    connections = 2 * MAX_CONNECTIONS  # the S3 and console ports
    shard_streams = sum(PEER_METHODS[name].max_running for name in STREAMS)
    per_worker = _FILES_PER_WORKER + drives * _FILES_PER_HANDOFF
    for_workers = workers * per_worker if workers > 1 else 0
    return _BASE_FILES + connections + shard_streams + drives * _FILES_PER_DRIVE + for_workers


def describe_low_open_file_limit(limit: int, workers: int, drives: int) -> str:
    """Returns a warning if the node may run out of descriptors, else ""."""
    needed = estimate_open_files(workers, drives)
    if limit >= needed:
        return ""
    return (
        f"the open-file limit is {limit}, but this node may need {needed} under load: raise the "
        "hard limit with LimitNOFILE= (systemd), --ulimit nofile= (Docker) or ulimit -Hn"
    )
