"""`holdfast node`: restart and stop nodes, one after the other, and give a dead one's place to another.

What may go when is judged by the nodes themselves; these commands only ask, wait and tell. So nothing is to be undone
where one is interrupted, and two of them at once do not hurt.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Annotated, Any

import typer

from node.cli.asking import ConsoleOption, Endpoint, ask
from node.cli.client import RequestFailed
from node.errors import ConfigError
from node.limits import NODE_LOOK_S, NODE_RETURN_S, REPAIR_SEEN_S, REPAIR_TURN_S
from node.runtime.system import SystemClock

NODE_STOP_S = 15.0  # the same of `holdfast node stop`

Force = Annotated[
    bool, typer.Option("--force", help="Even if the cluster cannot be written to without it.")
]


def node_app() -> typer.Typer:
    app = typer.Typer(
        no_args_is_help=True, help="Nodes of the cluster.", pretty_exceptions_enable=False
    )
    for name, command in (("restart", _restart), ("stop", _stop), ("replace", _replace)):
        app.command(name=name)(command)
    return app


def _restart(
    names: Annotated[
        list[str] | None, typer.Argument(metavar="[NAME]...", help="As in `holdfast status`.")
    ] = None,
    every: Annotated[bool, typer.Option("--all", help="Every node of the cluster.")] = False,
    force: Force = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Restart nodes one after the other, each when the last one takes writes and the cluster can spare it."""
    if bool(names) is every:
        raise ConfigError("name the nodes to restart, or use --all")
    rolling = Rolling(endpoint, console, force=force)
    rolling.restart(names or rolling.every_node())


def _stop(
    name: Annotated[str, typer.Argument(help="As in `holdfast status`.")],
    force: Force = False,
    wait: Annotated[
        bool, typer.Option("--wait", help="Until the cluster can spare it, as `restart` does.")
    ] = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Stop a node: its requests end first. What supervises it may start it again."""
    Rolling(endpoint, console, force=force).stop(name, patient=wait)


def _replace(
    old: Annotated[str, typer.Argument(metavar="OLD", help="The dead node, host:port.")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="Listed in its place, host:port.")],
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Give the place of a dead node to a new one; repair fills its drives."""
    ask("POST", "/nodes/replace", {"old": old, "new": new}, endpoint=endpoint, console=console)
    typer.echo(
        f"{new} has the place of {old}; `holdfast status` shows its drives, and repair fills them"
    )


class Rolling:
    """Asks one node of the cluster for all of it."""

    def __init__(self, endpoint: str | None, console: str | None, *, force: bool) -> None:
        self._endpoint = endpoint
        self._console = console
        self._force = force
        self._clock = SystemClock()

    def every_node(self) -> list[str]:
        """The one that is asked comes last: it tells of the others."""
        cluster = self._ask("GET", "/cluster")
        return sorted((node["name"] for node in cluster["nodes"]), key=cluster["node"].__eq__)

    def restart(self, names: list[str]) -> None:
        """RequestFailed says what is left to do."""
        for number, name in enumerate(names):
            try:
                if number:
                    self._until_repaired()
                before = self._order("restart", name, patient=number > 0)
                self._until_back(name, before)
            except RequestFailed as error:
                if len(names) == 1:
                    raise
                raise RequestFailed(
                    f"{error}\n{number} of {len(names)} nodes were restarted. When the cluster is well again, go on "
                    f"with: holdfast node restart {' '.join(names[number:])}"
                ) from error

    def stop(self, name: str, *, patient: bool = False) -> None:
        """Returns when it does not answer any more, or answers anew."""
        if patient:
            self._until_repaired()
        before = self._order("stop", name, patient=patient)

        def running() -> str:
            try:
                return "its requests end" if self._standing(name)["incarnation"] == before else ""
            except RequestFailed:
                return ""

        self._until(running, NODE_STOP_S, f"{name} still answers")
        typer.echo(f"{name}: has stopped")

    # ---- steps -------------------------------------------------------------------------------------
    def _order(self, action: str, name: str, *, patient: bool) -> int:
        """-> the incarnation that ends. `patient`: a node that cannot be spared now may be in a while."""
        incarnation = 0

        def refused() -> str:
            nonlocal incarnation
            body = {"node": name, "force": self._force}
            try:
                incarnation = self._ask("POST", f"/nodes/{action}", body)["incarnation"]
            except RequestFailed as error:
                if error.status != 409 or not patient:
                    raise
                return str(error)
            return ""

        self._until(refused, NODE_RETURN_S, f"{name} cannot be spared")
        typer.echo(f"{name}: {action}")
        return incarnation

    def _until_back(self, name: str, before: int) -> None:
        began = self._clock.monotonic()

        def missing() -> str:
            try:
                now = self._standing(name)
            except RequestFailed:
                return "it does not answer yet"
            if now["incarnation"] == before:
                return "its requests end"
            return "; ".join(now["hindrances"])

        self._until(missing, NODE_RETURN_S, f"{name} does not take writes")
        typer.echo(f"{name}: takes writes again after {self._clock.monotonic() - began:.1f} s")

    def _until_repaired(self) -> None:
        """What was written while a node was away lacks its shards: the next must not go before they are there.

        Under load there is always something in the queue. Then it is enough that nothing is as old as the last node's
        return, by the word of a round of repair that began since.
        """
        if self._force:
            return
        back = self._clock.monotonic()

        def missing() -> str:
            since_s = self._clock.monotonic() - back
            if since_s < REPAIR_SEEN_S:
                return "drives say what they lack"
            repair = self._ask("GET", "/heal")
            if not repair["queue"] or repair["oldest_s"] + REPAIR_TURN_S < since_s:
                return ""
            return "repair is paused" if repair["paused"] else "repair brings what it missed"

        self._until(missing, NODE_RETURN_S, "objects still lack shards")

    def _until(self, missing: Callable[[], str], bound_s: float, failure: str) -> None:
        """Asks what is `missing` until nothing is, and tells each new answer; RequestFailed after `bound_s`."""
        end = self._clock.monotonic() + bound_s
        told = ""
        while reason := missing():
            if self._clock.monotonic() >= end:
                raise RequestFailed(f"{failure} after {bound_s:.0f} s: {reason}")
            if reason != told:
                typer.echo(f"  waits: {reason}")
            told = reason
            asyncio.run(self._clock.sleep(NODE_LOOK_S))

    # ---- asking ------------------------------------------------------------------------------------
    def _standing(self, name: str) -> Any:
        return self._ask("GET", "/nodes/standing", query=(("node", name),))

    def _ask(
        self, method: str, path: str, body: object = None, query: tuple[tuple[str, str], ...] = ()
    ) -> Any:
        return ask(method, path, body, endpoint=self._endpoint, console=self._console, query=query)
