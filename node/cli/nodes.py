"""`holdfast node`: restarts, stops and replaces nodes.

The nodes decide when it is safe to stop; these commands only send requests and wait. An interrupted command
therefore needs no cleanup, and concurrent commands are safe.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated

import typer

from node.base.errors import ALWAYS_NEEDED, ConfigError
from node.base.limits import (
    NODE_POLL_INTERVAL_S,
    NODE_RESTART_TIMEOUT_S,
    REPAIR_RUN_S,
    REPAIR_STATUS_DELAY_S,
)
from node.base.model.single_node import ONLY_NODE
from node.cli import responses
from node.cli.admin_requests import AdminApi, Command
from node.cli.client import RequestFailed
from node.cli.invite import invite_node
from node.cli.layout.commands import remove_nodes
from node.cli.node_names import make_name_shortener
from node.cli.terminal_output import print_line

NODE_STOP_TIMEOUT_S = 15.0

Force = Annotated[
    bool,
    typer.Option("--force", help="Proceed even if requests fail while the node is away."),
]


def _restart_nodes(
    api: AdminApi,
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NAME]...", help="Node names, as shown by `holdfast status`."),
    ] = None,
    every: Annotated[
        bool, typer.Option("--all", help="Restart every node that is online.")
    ] = False,
    force: Force = False,
) -> None:
    """Restart nodes, one at a time.

    Each waits until the previous node accepts writes and repair has caught up. A single node needs no name, but needs
    --force, because requests fail while it restarts.
    """
    if names and every:
        raise ConfigError("name the nodes to restart, or use --all")
    if not (names or every):
        names = [_find_only_node(api, "name the nodes to restart, or use --all")]
    rolling = NodeController(api, force=force)
    rolling.restart(names or rolling.list_nodes())


def _stop_node(
    api: AdminApi,
    name: Annotated[
        str, typer.Argument(help="As shown by `holdfast status`. A single node needs none.")
    ] = "",
    force: Force = False,
    wait: Annotated[
        bool,
        typer.Option(
            "--wait",
            help="First wait until repair has caught up and the cluster can accept writes without the node.",
        ),
    ] = False,
) -> None:
    """Stop a node after its requests have finished. Its service manager may start it again."""
    name = name or _find_only_node(api, "name the node to stop; `holdfast status` lists them")
    NodeController(api, force=force).stop(name, wait=wait)


def _find_only_node(api: AdminApi, refusal: str) -> str:
    first, *others = api.fetch(responses.ClusterStatus, "GET", "/cluster").nodes
    if others:
        raise ConfigError(refusal)
    return first.name


ForceDataLoss = Annotated[
    bool, typer.Option("--force", help="Proceed even if the other drives cannot restore all data.")
]


def _replace_node(
    api: AdminApi,
    old: Annotated[str, typer.Argument(metavar="OLD", help="The failed node, as host:port.")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="The replacement node, as host:port.")],
    force: ForceDataLoss = False,
) -> None:
    """Replace a failed node with a new one, and rebuild its drives.

    Once the upgrade is finalized, `node remove --lost` and `node invite` do this without editing HOLDFAST_VOLUMES.
    """
    api.request(
        "POST", "/nodes/replace", {"old": old, "new": new} | ({"force": True} if force else {})
    )
    print_line(f"{new} has replaced {old}. Its drives are being rebuilt; see `holdfast status`")


class NodeController:
    """Stops and restarts nodes safely, through the admin API of one node."""

    def __init__(self, api: AdminApi, *, force: bool) -> None:
        self._api = api
        self._force = force
        self._shorten = make_name_shortener(api)

    def list_nodes(self) -> list[str]:
        """Returns the online nodes. The contacted node comes last, because it reports on the others."""
        cluster = self._api.fetch(responses.ClusterStatus, "GET", "/cluster")
        names = []
        for node in cluster.nodes:
            if node.state in ("dead", "unknown"):
                print_line(f"{node.name}: skipped, because it is offline")
            else:
                names.append(node.name)
        return sorted(names, key=cluster.node.__eq__)

    def restart(self, names: list[str]) -> None:
        """Restarts the nodes in order. Raises RequestFailed with the command that restarts the remaining nodes."""
        for number, name in enumerate(names):
            try:
                if number:
                    self._wait_for_repair()
                before = self._request_stop_or_restart("restart", name, wait=number > 0)
                self._wait_for_restart(name, before)
            except RequestFailed as error:
                if len(names) == 1:
                    raise
                advice = "When that is resolved, continue with: holdfast node restart"
                if self._force or ALWAYS_NEEDED in str(error):
                    advice = "Continue with: holdfast node restart --force"
                raise RequestFailed(
                    f"{error}; {number} of {len(names)} nodes were restarted. {advice} "
                    f"{' '.join(names[number:])}"
                ) from error

    def stop(self, name: str, *, wait: bool = False) -> None:
        """Returns when the node no longer responds or has been restarted."""
        if wait:
            self._wait_for_repair()
        before = self._request_stop_or_restart("stop", name, wait=wait)
        shown = self._shorten(name)

        def blocker() -> str:
            try:
                is_running = self._fetch_readiness(name).incarnation == before
            except RequestFailed:
                return ""
            return "node is finishing its requests" if is_running else ""

        self._poll_until_no_wait_reason(blocker, NODE_STOP_TIMEOUT_S, f"{shown} is still running")
        print_line(f"{shown}: stopped")

    # ---- steps -------------------------------------------------------------------------------------
    def _request_stop_or_restart(self, action: str, name: str, *, wait: bool) -> int:
        """Requests a stop or restart and returns the current incarnation. With `wait`, retries while that is unsafe."""
        incarnation, shown = 0, self._shorten(name)  # it may not respond later

        def blocker() -> str:
            nonlocal incarnation
            body = {"node": name, "force": self._force}
            try:
                node = self._api.fetch(responses.NodeReadiness, "POST", f"/nodes/{action}", body)
            except RequestFailed as error:
                if error.status == 409 and ONLY_NODE in str(error):
                    raise RequestFailed(
                        f"nothing was changed, because {ONLY_NODE}: all requests fail until it is back. "
                        f"To accept that, run `holdfast node {action} --force`",
                        error.status,
                    ) from error
                is_futile = action == "restart" and ALWAYS_NEEDED in str(error)
                if error.status != 409 or not wait or is_futile:
                    raise
                return str(error)
            incarnation = node.incarnation
            return ""

        self._poll_until_no_wait_reason(
            blocker, NODE_RESTART_TIMEOUT_S, f"{shown} cannot be stopped safely"
        )
        print_line(f"{shown}: {action} requested")
        return incarnation

    def _wait_for_restart(self, name: str, before: int) -> None:
        began, shown = time.monotonic(), self._shorten(name)

        def blocker() -> str:
            try:
                now = self._fetch_readiness(name)
            except RequestFailed:
                return "node is not responding yet" + self._describe_old_cluster()
            if now.incarnation == before:
                return "node is finishing its requests"
            return "; ".join(now.hindrances)

        self._poll_until_no_wait_reason(
            blocker, NODE_RESTART_TIMEOUT_S, f"{shown} does not accept writes"
        )
        print_line(f"{shown}: accepts writes again after {time.monotonic() - began:.1f} s")

    def _describe_old_cluster(self) -> str:
        """Names a cause that a node before 0.3.0 cannot report, because it sees a newer peer only as offline."""
        with suppress(RequestFailed):
            version = self._api.fetch(responses.ClusterStatus, "GET", "/cluster").version
            if version in ("0.1.0", "0.2.0"):
                return (
                    f". The cluster runs Holdfast {version}, which is too old for a node newer than 0.3.0; "
                    'if you installed one, see "A peer is too old" in docs/operate/upgrade.md'
                )
        return ""

    def _wait_for_repair(self) -> None:
        """Waits until repair has restored the shards that the previous node missed while it was offline.

        Under load the repair queue is never empty. It is then enough that a repair run which began after the node's
        return found no entry older than that return. Entries for a drive that is still offline do not count: the next
        node checks that the cluster can do without both.
        """
        if self._force:
            return
        back = time.monotonic()

        def blocker() -> str:
            since_s = time.monotonic() - back
            if since_s < REPAIR_STATUS_DELAY_S:
                return "collecting repair status from the drives"
            repair = self._api.fetch(responses.RepairStatus, "GET", "/heal")
            oldest_s = repair.oldest_repairable_s
            if oldest_s is None:  # from an older node
                oldest_s = repair.oldest_s
            if not repair.queue or oldest_s + REPAIR_RUN_S < since_s:
                return ""
            if repair.paused:
                return "repair is paused"
            if not oldest_s:
                return "checking that only offline drives still miss writes"
            if problem := repair.problem:
                return f"repair is blocked ({problem}); --force does not wait for it"
            return "repair is restoring missed writes"

        self._poll_until_no_wait_reason(
            blocker, NODE_RESTART_TIMEOUT_S, "objects are still degraded"
        )

    def _poll_until_no_wait_reason(
        self, blocker: Callable[[], str], timeout_s: float, failure: str
    ) -> None:
        """Polls `blocker` until it returns "", and prints each new reason. Raises RequestFailed on timeout."""
        end = time.monotonic() + timeout_s
        last_reason = ""
        while reason := blocker():
            if time.monotonic() >= end:
                raise RequestFailed(f"{failure} after {timeout_s:.0f} s: {reason}")
            if reason != last_reason:
                print_line(f"  waiting: {reason}")
            last_reason = reason
            time.sleep(NODE_POLL_INTERVAL_S)

    def _fetch_readiness(self, name: str) -> responses.NodeReadiness:
        return self._api.fetch(
            responses.NodeReadiness, "GET", "/nodes/standing", query=(("node", name),)
        )


COMMANDS: dict[str, Command] = {
    "invite": invite_node,
    "restart": _restart_nodes,
    "stop": _stop_node,
    "remove": remove_nodes,
    "replace": _replace_node,
}
