"""Decides from a node's load whether it needs its workers."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

SAMPLE_S = 1.0
# One process admits this many requests of any size, or queues them briefly.
START_CONNECTIONS = 16
START_CPU_SHARE = 0.25  # early, because peers reach only workers on the cheaper data ports
START_SAMPLES = 2
# The limits for retiring are lower, so that a steady load does not start and retire workers in turn.
KEEP_CONNECTIONS = 12
KEEP_CPU_SHARE = 0.1
KEEP_REQUESTS_PER_S = 20  # spread over many workers, these keep none of them busy
QUIET_SAMPLES = 30


class LoadSample(NamedTuple):
    cpu_share: float  # of the node's busiest event loop
    requests_per_s: float
    connections: int  # of clients, and the peers' transfers and the jobs' key ranges


class Demand:
    """`is_high` begins with a short load, and ends after a long quiet."""

    def __init__(self) -> None:
        self.is_high = False
        self._samples: deque[LoadSample] = deque(maxlen=QUIET_SAMPLES)
        self._busy_samples = 0  # consecutive ones

    def mark_high(self) -> None:
        self.is_high = True
        self._samples.clear()

    def record(self, sample: LoadSample) -> None:
        self._samples.append(sample)
        self._busy_samples = self._busy_samples + 1 if sample.cpu_share >= START_CPU_SHARE else 0
        if self._busy_samples >= START_SAMPLES or sample.connections >= START_CONNECTIONS:
            self.mark_high()
        elif self.is_high and self.is_quiet():
            self.is_high = False

    def is_quiet(self) -> bool:
        samples, count = self._samples, len(self._samples)
        return (
            count == QUIET_SAMPLES
            and samples[-1].connections <= KEEP_CONNECTIONS
            and sum(each.cpu_share for each in samples) < count * KEEP_CPU_SHARE
            and sum(each.requests_per_s for each in samples) < count * KEEP_REQUESTS_PER_S
        )
