"""Reports the diverged copies of the store that this node has met (decision 0068)."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from node.cluster.drives.divergence import format_choice
from node.cluster.drives.startup_classification import DriveStartupState
from node.cluster.state.bootstrap import ClusterBootstrap
from node.runtime.observe.problems import Problem, make_problem


def list_copy_problems(bootstrap: ClusterBootstrap) -> Iterator[Problem]:
    if (layout := bootstrap.cluster) is None:
        return
    serving = [probe.path for probe in bootstrap.local if probe.kind is DriveStartupState.OURS]
    if serving and bootstrap.finder.copies.is_outdated(layout):
        name = bootstrap.local[0].node + serving[0]
        summary = f"the node runs on {name}, which the store had given up, so all later writes are missing"
        remedy = (
            "put the original drives back. If they are lost, continue from this older state with "
            f"`holdfast drive accept {shlex.quote(name)}`"
        )
        yield make_problem("DriveNeeded", name, summary, remedy, kind="drive")
    rivals = [probe for probe in bootstrap.local if probe.is_diverged]
    for probe in rivals:
        reuse = "move its contents away"
        if probe.member is None and probe.excluded_format is not None:
            is_former = probe.excluded_format.drive_id not in layout.drives_by_id
            add = f"run `holdfast drive add {shlex.quote(probe.node + probe.path)}`"
            reuse = add if is_former else f"{reuse} and {add}"
        paths = shlex.join(each.path for each in rivals)
        remedy = f"save what you need with `holdfast recover {paths} --to DIR`, and then {reuse}"
        if serving and len(layout.nodes) == 1:
            remedy += f". To serve it instead, run `{format_choice(probe.path, serving)}` and restart the node"
        yield make_problem("CopiesDiverged", probe.node + probe.path, str(probe), remedy)
    if nodes := bootstrap.finder.copies.list_rival_nodes(layout, bootstrap.local):
        summary = f"a diverged copy of this cluster is running on {', '.join(nodes)}"
        yield make_problem("CopiesDiverged", "", summary)
    for node in bootstrap.finder.copies.list_returned_nodes():
        summary = (
            f"{node} was removed while it was away, and is running again. If the other nodes were "
            "restored from snapshots, it has writes that they lack"
        )
        remedy = "stop that node. After a restore, save its objects with `holdfast recover` before you empty its drives"
        yield make_problem("CopiesDiverged", node, summary, remedy)


def list_remote_target_problems(bootstrap: ClusterBootstrap) -> Iterator[Problem]:
    """Applies to a node that has remote targets."""
    drive = next((each for each in bootstrap.local if each.kind is DriveStartupState.OURS), None)
    if drive is None or not bootstrap.finder.copies.lineage.is_copy:
        return
    name = drive.node + drive.path
    summary = f"{name} is a copy of another drive, so its node neither replicates nor changes data in cold storage"
    remedy = (
        "if the original is still in use, stop this copy when you have finished with it. If the copy replaces "
        f"it, run `holdfast drive choose {shlex.quote(drive.path)}` and restart the node"
    )
    yield make_problem("ServingCopy", name, summary, remedy)
