"""The cases of the comparison and Holdfast's targets."""

from __future__ import annotations

from dataclasses import dataclass, replace

from bench.compare.cluster import FOUR_DRIVES, FOUR_NODES, ONE_DRIVE
from bench.compare.systems import GARAGE, SEAWEEDFS
from bench.http_engine import MIB

SMALL, LARGE, MULTIPART = 4096, 64 * MIB, 128 * MIB
READ_KEYS = {
    SMALL: 400,
    100 << 10: 400,
    MIB: 64,
    4 * MIB: 32,
    LARGE: 8,
    MULTIPART: 1,
}  # objects that downloads choose from, by size


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    name: str
    title: str = ""  # only the realistic cases have one
    op: str = "put"
    size: int = 0
    connections: int = 0
    signed: bool = False  # the signature covers the SHA-256 of the body
    tls: bool = False
    target: float | None = None  # highest ratio to MinIO's CPU time
    rate_target: float | None = None  # lowest ratio to MinIO's throughput
    below: tuple[str, ...] = ()  # systems that must need more CPU time

    @property
    def is_realistic(self) -> bool:
        return bool(self.title)

    @property
    def unit(self) -> str:
        return "MiB" if self.size >= LARGE else "op"

    @property
    def cost_figure(self) -> str:
        return "cpu_ms" if self.connections else "idle_percent"

    def count_units(self, operations: int) -> float:
        return operations * (self.size / MIB if self.unit == "MiB" else 1)


IDLE = Case(name="idle")
RESTING = Case(name="resting")  # idle for so long that Holdfast leaves its drives alone
IDLE_TARGET_PERCENT = 4.0
RESTING_TARGET = 0.5  # highest ratio to the release
LINK_CUT = Case(name="link-cut", size=MIB, connections=3)
LINK_CUT_TARGET_S = 0.5
TRANSFERS = (
    Case(name="put-4k-32", size=SMALL, connections=32, target=0.15),
    Case(name="put-4k-1", size=SMALL, connections=1, target=0.6),
    Case(name="get-4k-32", op="get", size=SMALL, connections=32, target=0.15, below=(GARAGE, SEAWEEDFS)),
    Case(name="put-1m-8", size=MIB, connections=8, target=0.6, below=(SEAWEEDFS,)),
    Case(name="get-1m-8", op="get", size=MIB, connections=8, target=0.35),
    Case(name="put-64m-1", size=LARGE, connections=1, target=1.1),
    Case(name="put-64m-8", size=LARGE, connections=8, target=0.95),
    Case(name="put-64m-1-signed", size=LARGE, connections=1, signed=True),
    Case(name="get-64m-1", op="get", size=LARGE, connections=1, target=0.75),
    Case(name="get-64m-8", op="get", size=LARGE, connections=8, target=0.75),
    Case(name="cli-upload", size=MULTIPART, connections=10, signed=True),
    Case(name="cli-upload-unsigned", size=MULTIPART, connections=10),
    Case(name="cli-download", op="get", size=MULTIPART, connections=10, signed=True),
)  # fmt: skip
SINGLE_NODE_TRANSFERS = (
    Case(name="put-4k-32", size=SMALL, connections=32),
    Case(name="put-4k-1", size=SMALL, connections=1, target=1.0, rate_target=1.0),
    Case(name="get-4k-32", op="get", size=SMALL, connections=32, target=0.7, rate_target=1.0),
    Case(name="put-100k-8", size=100 << 10, connections=8),
    Case(name="get-100k-8", op="get", size=100 << 10, connections=8),
    Case(name="put-1m-8", size=MIB, connections=8, target=0.9, rate_target=1.0),
    Case(name="get-1m-8", op="get", size=MIB, connections=8, target=1.0, rate_target=0.8),
    Case(name="put-4m-8", size=4 * MIB, connections=8),
    Case(name="get-4m-8", op="get", size=4 * MIB, connections=8),
    Case(name="put-64m-1", size=LARGE, connections=1),
    Case(name="get-64m-1", op="get", size=LARGE, connections=1, target=0.8, rate_target=1.0),
)
CASES = {
    ONE_DRIVE: SINGLE_NODE_TRANSFERS,
    FOUR_DRIVES: tuple(
        replace(case, target=None, rate_target=None) for case in SINGLE_NODE_TRANSFERS
    ),
    # The cut is last because it leaves repairs behind.
    FOUR_NODES: (IDLE, RESTING, *TRANSFERS, LINK_CUT),
}
