"""Defines the benchmark cases and their targets (two cores, 8+8, CPU summed over all server processes)."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """One benchmark case: arguments for bench.s3load, or another `kind` that run.py implements.

    `aim` is the target for `metric`: server_cpu_ms_per_mib, server_cpu_ms_per_op, node_pss_mib or
    written_per_client_byte.
    """

    name: str
    durability: str
    load: tuple[str, ...] = ()
    kind: str = "load"
    metric: str = "server_cpu_ms_per_op"
    aim: float | None = None
    full: bool = False
    frozen_node: int | None = None  # paused with SIGSTOP during the case
    clear: bool = False  # delete the objects afterwards, because large ones would fill a tmpfs
    nodes: int = 4
    workers: tuple[int, ...] = ()  # HOLDFAST_WORKERS of each cluster to compare
    on_disk: bool = False  # instead of tmpfs

    @property
    def only_adds_objects(self) -> bool:
        """Whether the growth of the drives can be compared with the bytes that were uploaded."""
        return (
            self.kind == "load"
            and self.load[:2] == ("--op", "put")
            and "--prepare" not in self.load
        )


PER_MIB = "server_cpu_ms_per_mib"
WRITTEN = "written_per_client_byte"


def _load(text: str) -> tuple[str, ...]:
    return tuple(text.split())


def _sizes() -> list[Case]:
    """Returns the full set's PUT and GET cases for further sizes, with 1 and 32 connections."""
    found = []
    for name, size, one, many in [
        ("64k", "64K", 300, 2000),
        ("256k", "256K", 200, 1000),
        ("1m", "1M", 100, 400),
        ("64m", "64M", 0, 32),
        ("1g", "1G", 3, 0),
    ]:
        for conns, count in ((1, one), (32, many)):
            if count:
                common = f"--size {size} --conns {conns} --count {count}"
                put = _load(f"--op put {common}")
                get = _load(f"--op get --prepare {common} --keys {min(count, 64)}")
                big = size in ("64M", "1G")
                for op, load in (("put", put), ("get", get)):
                    found.append(
                        Case(
                            name=f"{op}-{name}-{conns}",
                            durability="relaxed",
                            load=load,
                            metric=PER_MIB,
                            full=True,
                            clear=big,
                        )
                    )
    return found


def _large() -> list[Case]:
    """Returns the cases for 64 MiB and 1 MiB objects that run on a disk."""
    found = []
    for size, conns, count in (("64M", 1, 8), ("64M", 8, 16), ("1M", 8, 200)):
        common, is_large = f"--size {size} --conns {conns}", size == "64M"
        for op, load, aim in (
            ("put", f"--op put {common} --count {count}", 14),
            # With several keys, a node holds data shards of some and must decode others. Reads hit the page cache.
            (
                "get",
                f"--op get --prepare --keys 4 --warmup {4 * conns} {common} --count {3 * count}",
                4,
            ),
        ):
            found.append(
                Case(
                    name=f"{op}-{size.lower()}-{conns}",
                    durability="strict",
                    load=_load(load),
                    metric=PER_MIB,
                    clear=True,
                    on_disk=True,
                    aim=None if is_large else aim,
                )
            )
    return found


def _fills() -> list[Case]:
    """Returns the cases that store 200 MiB per drive as small objects. The target is 1.3 bytes per shard byte."""
    return [
        Case(
            name=f"put-{size.lower()}-fill",
            durability="strict",
            load=_load(
                f"--op put --size {size} --conns 32 --count {count} --keys {count} --settle 5"
            ),
            metric=WRITTEN,
            on_disk=True,
            aim=2.6,
            full=size != "256K",
        )
        for size, count in (("64K", 25600), ("256K", 6400), ("1M", 1600))
    ]


def _workers() -> list[Case]:
    """Returns the cases that compare one worker with two on a single node."""
    keys = "--prepare --prepare-conns 32 --keys 2000"
    found = []
    for op, load in (("get", f"--op get {keys} --random"), ("put", "--op put")):
        found.append(
            Case(
                name=f"{op}-4k-32-workers",
                durability="strict",
                load=_load(f"{load} --size 4K --conns 32 --duration 6"),
                nodes=1,
                workers=(1, 2),
            )
        )
    return found


CASES: tuple[Case, ...] = (
    Case(name="idle", durability="relaxed", kind="memory", metric="node_pss_mib", aim=120),
    Case(
        name="put-64m",
        durability="relaxed",
        load=_load("--op put --size 64M --conns 2 --count 12"),
        metric=PER_MIB,
        aim=6.5,
        clear=True,
    ),
    Case(
        name="get-64m",
        durability="relaxed",
        load=_load("--op get --prepare --keys 4 --size 64M --conns 2 --count 24"),
        metric=PER_MIB,
        aim=2.0,
        clear=True,
    ),
    *_large(),
    *_sizes(),
    *_fills(),
    Case(
        name="multipart-1g",
        durability="relaxed",
        kind="multipart",
        metric=PER_MIB,
        full=True,
    ),
    Case(
        name="put-4k-32",
        durability="strict",
        load=_load("--op put --size 4K --conns 32 --duration 8"),
        aim=1.5,
    ),
    Case(
        name="overwrite-4k-32",
        durability="strict",
        load=_load("--op put --prepare --prepare-conns 32 --keys 1000 --size 4K --conns 32 --duration 8"),
    ),
    Case(
        name="get-4k-32",
        durability="strict",
        load=_load("--op get --prepare --prepare-conns 32 --keys 2000 --random --size 4K --conns 32 --duration 6"),
        aim=0.7,
    ),
    Case(
        name="put-4k-1",
        durability="strict",
        load=_load("--op put --size 4K --conns 1 --count 500"),
        aim=5,
    ),
    Case(
        name="get-4k-1",
        durability="strict",
        load=_load("--op get --prepare --keys 200 --size 4K --conns 1 --count 1000 --warmup 50"),
    ),
    Case(
        name="head-4k-32",
        durability="strict",
        load=_load("--op head --prepare --prepare-conns 32 --keys 1000 --size 4K --conns 32 --count 5000"),
    ),
    Case(
        name="delete-4k-32",
        durability="strict",
        load=_load("--op delete --prepare --prepare-conns 32 --size 4K --conns 32 --count 2000"),
    ),
    *_workers(),
    *(
        Case(
            name=f"delete-each-{conns}{which}",
            durability="strict",
            kind="delete-many",
            load=_load(f"--op delete --conns {conns}"),
            full=True,
        )
        for conns in (1, 32)
        for which in ("", "-versioned")
    ),
    Case(name="delete-many", durability="strict", kind="delete-many"),
    Case(name="delete-many-versioned", durability="strict", kind="delete-many"),
    Case(
        name="list-10k",
        durability="strict",
        kind="list",
        load=_load("--keys 10000"),
    ),
    Case(
        name="list-100k",
        durability="strict",
        kind="list",
        load=_load("--keys 100000"),
    ),
    Case(
        name="list-1m-folders",
        durability="strict",
        kind="list",
        load=_load("--keys 1000000 --delimiter /"),
        full=True,
    ),
    Case(
        name="mixed-4k-32",
        durability="strict",
        load=_load("--op mixed --prepare --prepare-conns 32 --keys 1000 --size 4K --conns 32 --duration 15"),
        full=True,
    ),
    Case(
        name="put-4k-32-relaxed",
        durability="relaxed",
        load=_load("--op put --size 4K --conns 32 --duration 8"),
        full=True,
    ),
    Case(
        name="put-4k-32-dark",
        durability="strict",
        load=_load("--op put --size 4K --conns 32 --duration 12"),
        full=True,
        frozen_node=4,
    ),
    Case(
        name="get-64m-dark",
        durability="relaxed",
        load=_load("--op get --prepare --keys 2 --size 64M --conns 2 --count 12"),
        metric=PER_MIB,
        full=True,
        frozen_node=4,
        clear=True,
    ),
)  # fmt: skip
