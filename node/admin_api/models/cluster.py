"""Nodes, drives, sets and pools, and what may be done with them."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from node.admin_api.models.base import Facts
from node.admin_api.models.repair import Holds, Lifecycle, Repair

BreakerName = Literal["closed", "half-open", "open"]


NodeState = Literal["up", "suspect", "dead", "unknown"]


class Drive(Facts):
    """`state`: a node.drives.gate.DriveState in lower case, or "unknown" for a dark node's drive.

    `scrub_age_s`: since the last full pass over it, or since it was taken in; None: not known. `full`: it refused
    new data lately, which would have left less than its reserve free. `problem`: why it does not serve, and what helps.
    `remedy`: what the cluster can do about it when it is asked to, and `command` asks for that.
    """

    index: int
    path: str
    drive_id: str
    set: int | None = None
    state: str
    total_bytes: int | None = None
    free_bytes: int | None = None
    scrub_age_s: float | None = None
    scrubbing: bool = False
    scrub_faults: int = 0
    full: bool = False
    problem: str = ""
    remedy: Literal["", "accept", "rebuild"] = ""
    command: str = ""


class Node(Facts):
    """`facts_age_s`: how old what is said of its drives is; None: nothing was ever heard of them.

    `slow`: it takes much longer than the others, so they are preferred to it. `site`: "" where none are named.
    """

    name: str
    site: str = ""
    state: NodeState
    slow: bool = False
    this: bool = Field(default=False, alias="self")
    incarnation: int = 0
    rtt_ms: float | None = None
    lag_ms: float | None = None
    since_s: float | None = None
    facts_age_s: float | None = None
    breakers: dict[str, BreakerName] = Field(default_factory=dict)
    drives: tuple[Drive, ...] = ()


class Set(Facts):
    """Tolerances count drives that may go dark from now on: below 0, that many are missing.

    `rebuilding` of the `online` drives are still being rebuilt. Tolerances and margin do not count them.
    """

    index: int
    online: int
    n: int
    k: int
    write_quorum: int
    read_tolerance: int
    write_tolerance: int
    margin: int
    drives_per_node: int = 1
    rebuilding: int = 0


PoolState = Literal["listed", "joining", "active", "draining", "empty"]


ChangeName = Literal["", "starting", "moving"]


class Pool(Facts):
    """`number`: from 1, None while it is only listed. `share`: of the keys, 0 to 1."""

    number: int | None = None
    nodes: tuple[str, ...]
    drives_per_node: int
    parity: int | None = None
    state: PoolState
    share: float = 0.0
    total_bytes: int = 0
    free_bytes: int = 0


class Move(Facts):
    """Objects on the way to their new pools. `left`: at the most."""

    moved: int
    left: int
    bytes: int
    rate_per_s: float = 0.0
    eta_s: float | None = None
    problem: str = ""


class Pools(Facts):
    """`change`: whether the nodes of a new pool are starting, or objects are moving.

    `awaited`: what a new pool waits for. `feature_level`: the lowest of all listed nodes.
    """

    pools: tuple[Pool, ...] = ()
    revision: int = 0
    feature_level: int = 1
    change: ChangeName = ""
    awaited: tuple[str, ...] = ()
    move: Move | None = None


class NewPool(Facts):
    """The first listed pool that is no part of the cluster. `parity` left out: the default of its geometry."""

    parity: int | None = None


class PoolToDrain(Facts):
    """`force`: even where the other pools may lack room."""

    force: bool = False


class NodeToReplace(Facts):
    old: str
    new: str


class NodeToEnd(Facts):
    """`force`: also where the cluster cannot be written to without it."""

    node: str
    force: bool = False


class Standing(Facts):
    """A node as it sees itself. `incarnation` grows with each start; `hindrances`: why it takes no writes."""

    node: str
    incarnation: int
    takes_writes: bool
    hindrances: tuple[str, ...] = ()


class Cluster(Facts):
    """`holds` is None while the drives do not know."""

    cluster_id: str
    node: str
    version: str
    parity: int
    durability: Literal["strict", "relaxed"]
    ready: bool
    write_ready: bool
    notices: tuple[str, ...] = ()
    nodes: tuple[Node, ...] = ()
    sets: tuple[Set, ...] = ()
    placement: Pools = Pools()
    repair: Repair = Repair()
    lifecycle: Lifecycle = Lifecycle()
    holds: Holds | None = None


class Lock(Facts):
    resource: str
    holder: str
    age_s: float
    waiters: int = 0
    mode: str = ""


class Locks(Facts):
    locks: tuple[Lock, ...]


class ConfigValue(Facts):
    """`value` of a secret is shown as stars."""

    name: str
    value: str
    origin: str


class Config(Facts):
    values: tuple[ConfigValue, ...]


class Diagnosis(Facts):
    """Texts by the names of their files: settings, health, metrics, logs, requests, the machine."""

    node: str
    files: dict[str, str]


class DriveToAccept(Facts):
    node: str
    path: str


class ResourceToRelease(Facts):
    resource: str
