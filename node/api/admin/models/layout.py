"""JSON models for the cluster's layout, and for the changes to it."""

from __future__ import annotations

from pydantic import ConfigDict, Field

from node.api.admin.models.base import ApiModel
from node.api.admin.models.cluster import DriveRole, Membership, RebalanceProgress
from node.api.admin.models.repair import DriveRebuild
from node.base.limits import MAX_NODE_DRIVES


class Tolerance(ApiModel):
    """How many nodes, or how many drives of one erasure set, may be offline."""

    read_nodes: int
    read_drives: int
    write_nodes: int
    write_drives: int
    description: str


class LayoutSummary(ApiModel):
    """What a layout provides once its change has ended. `capacity_bytes` is object data, after parity."""

    codes: tuple[str, ...]
    capacity_bytes: int
    tolerance: Tolerance
    spare_drives: int = 0
    limits: tuple[str, ...] = ()


class LayoutDrive(ApiModel):
    """A drive. `state` is as in the cluster's status."""

    id: str
    path: str
    role: DriveRole
    state: str
    sets: tuple[int, ...] = ()
    total_bytes: int | None = None
    free_bytes: int | None = None


class LayoutNode(ApiModel):
    """A node. Its `id` never changes. `console` is the host and port of its admin API, if known."""

    id: str
    address: str
    membership: Membership
    online: bool
    console: str = ""
    drives: tuple[LayoutDrive, ...] = ()


class Layout(ApiModel):
    """The layout as the node `node` knows it.

    `pending` lists what is still to be done, and is empty when every change has ended. `problems` lists what is
    missing for full redundancy.
    """

    cluster_id: str
    node: str
    revision: int
    summary: LayoutSummary
    nodes: tuple[LayoutNode, ...]
    pending: tuple[str, ...] = ()
    cancellable: bool = False
    rebuilds: tuple[DriveRebuild, ...] = ()
    move: RebalanceProgress | None = None
    problems: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()


class LayoutPlan(ApiModel):
    """The effect of a change. It has no `steps` if there is nothing to do.

    `weaker` means that it lowers the fault tolerance. Once it is `applied`, `revision` includes it.
    """

    id: str
    applied: bool = False
    revision: int
    steps: tuple[str, ...]
    before: LayoutSummary
    after: LayoutSummary
    bytes_to_move: int = 0
    weaker: bool = False
    warnings: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()


class LayoutChange(ApiModel):
    """Without `confirm`, a request only returns its plan. With the plan's `id`, it applies exactly that plan."""

    model_config = ConfigDict(extra="forbid")

    confirm: str = ""
    weaker: bool = False


class SetCodeRequest(LayoutChange):
    """`code` is the number of data and parity shards, such as "4+2"."""

    code: str


class CancelChangeRequest(LayoutChange):
    pass


class AddDrivesRequest(LayoutChange):
    """Each drive is NODE:PATH, or PATH if there is only one node."""

    drives: tuple[str, ...] = Field(min_length=1, max_length=MAX_NODE_DRIVES)


class RemoveDriveRequest(LayoutChange):
    """`drive` is [NODE:]PATH or an id. `force` gives up a `lost` drive even if it has the only copy of some data."""

    drive: str
    lost: bool = False
    force: bool = False


class RemoveNodesRequest(LayoutChange):
    """Each node is an id, an address or a host. `lost` and `force` are as for a drive."""

    nodes: tuple[str, ...] = Field(min_length=1)
    lost: bool = False
    force: bool = False
