"""JSON models for the cluster's layout, and for the changes to it."""

from __future__ import annotations

from pydantic import ConfigDict, Field

from node.api.admin.models.base import ApiModel
from node.api.admin.models.cluster import DriveRole, Membership, RebalanceProgress
from node.api.admin.models.repair import DriveRebuild
from node.base.limits import MAX_NODE_DRIVES


class Tolerance(ApiModel):
    """How many sites, nodes or drives may be offline."""

    read_nodes: int
    read_drives: int
    write_nodes: int
    write_drives: int
    read_sites: int = 0
    write_sites: int = 0
    description: str


class LayoutSummary(ApiModel):
    """What a layout provides once its change has ended. `capacity_bytes` is object data, after parity."""

    codes: tuple[str, ...]
    capacity_bytes: int
    tolerance: Tolerance
    spare_drives: int = 0
    limits: tuple[str, ...] = ()


class LayoutDrive(ApiModel):
    """A drive. `state` is as in the cluster's status. `share` is its fraction of all shards after any change."""

    id: str
    path: str
    role: DriveRole
    state: str
    sets: tuple[int, ...] = ()
    total_bytes: int | None = None
    free_bytes: int | None = None
    live_bytes: int | None = None
    share: float = 0.0


class LayoutNode(ApiModel):
    """A node. Its `id` never changes. `console` is the host and port of its admin API, if known."""

    id: str
    address: str
    membership: Membership
    online: bool
    console: str = ""
    drives: tuple[LayoutDrive, ...] = ()


class ChangeProgress(ApiModel):
    """Estimates what remains of a plan's `share_to_move` and `bytes_to_move`, and the fraction that is `done`.

    That fraction is unknown for a recovery or a cancellation.
    """

    share_left: float
    bytes_left: int = 0
    done: float | None = None


class Layout(ApiModel):
    """The layout as the node `node` knows it.

    `pending` lists what is still to be done, and is empty when every change has ended. `problems` lists what is
    missing for full redundancy, and `lost` the lost nodes and drives whose data fits nowhere. `progress` covers the
    whole change, and `move` its running step.
    """

    cluster_id: str
    node: str
    revision: int
    summary: LayoutSummary
    nodes: tuple[LayoutNode, ...]
    pending: tuple[str, ...] = ()
    cancellable: bool = False
    rebuilds: tuple[DriveRebuild, ...] = ()
    progress: ChangeProgress | None = None
    move: RebalanceProgress | None = None
    lost: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()


class LayoutPlan(ApiModel):
    """The effect of a change. It has no `steps` if there is nothing to do.

    `weaker` means that it lowers the fault tolerance, and `tolerance_note` explains that if `before` and `after` do
    not. Once it is `applied`, `revision` includes it.
    `share_to_move` is a fraction of the objects. Small objects move whole, so they add to `bytes_to_move`.
    """

    id: str
    applied: bool = False
    revision: int
    steps: tuple[str, ...]
    before: LayoutSummary
    after: LayoutSummary
    bytes_to_move: int = 0
    share_to_move: float = 0.0
    weaker: bool = False
    tolerance_note: str = ""
    warnings: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()


class LayoutChange(ApiModel):
    """Without `confirm`, a request only returns its plan. With the plan's `id`, it applies that plan."""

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
