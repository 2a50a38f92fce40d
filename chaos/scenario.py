"""Scenarios: which faults, when, under which load, and what must hold meanwhile. Files in TOML.

title = "One of four nodes loses power"
seconds = 20                 # of load

[load]                       # small reads, writes and deletes; leave it out for an idle cluster
rate = 80                    # requests a second in all

[[fault]]
kind = "power-off"
nodes = [4]
at = 4                       # seconds after the load began
seconds = 10                 # leave it out: until the load has ended

[limits]                     # beyond them the verdict is "failed"
failed = 0
stall_s = 15
"""

from __future__ import annotations

import difflib
import itertools
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from chaos.faults import DRIVE_FAULTS, FAULTS, NODE_FAULTS, Fault, Kind
from chaos.figures import MEASUREMENTS

SHIPPED = Path(__file__).with_name("scenarios")
MAX_BYTES = 64 * 1024
MAX_SECONDS = 3600
NODES, DRIVES = 4, 4  # of the clusters that the worlds start


class InvalidScenario(ValueError):
    """What is wrong with a scenario, one sentence each."""

    def __init__(self, name: str, problems: list[str]) -> None:
        super().__init__("\n".join(f"{name}: {problem}" for problem in problems))
        self.problems = problems


class Load(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Clients that remember what was acknowledged. `nodes` empty: those that no fault touches, or all."""

    nodes: tuple[int, ...] = ()
    connections: int = 8
    rate: float = 80.0  # requests a second in all; 0: as fast as they are answered
    reads: float = 0.5  # share
    small_bytes: int = 4096
    large_bytes: int = 1 << 20
    large_every: int = 8  # each n-th key is large; 0: none
    timeout_s: float = 15.0
    failover: bool = False  # a request that fails is repeated at the next of `nodes`


class Upload(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One large object in parts, read back through another node."""

    size_mb: int = 256
    node: int = 1


class Scenario(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    title: str
    seconds: float
    why: str = ""
    load: Load | None = None
    upload: Upload | None = None
    fault: tuple[Fault, ...] = ()
    limits: dict[str, float] = {}
    aims: dict[str, float] = {}

    @property
    def touched(self) -> set[int]:
        """Nodes that are dark, frozen or cut off at some time."""
        return {node for fault in self.fault if fault.kind in NODE_FAULTS for node in fault.nodes}

    @property
    def wants_workers(self) -> bool:
        """Whether several processes have to serve the clients of each node."""
        return any(fault.kind is Kind.KILL_WORKER for fault in self.fault)

    @property
    def survivors(self) -> list[int]:
        return [node for node in range(1, NODES + 1) if node not in self.touched]


def shipped() -> list[str]:
    """Names of the scenarios that come with the program."""
    return sorted(path.stem for path in SHIPPED.glob("*.toml"))


def find(name: str) -> Path:
    """The file of a shipped scenario's name, or of a path; InvalidScenario when there is none."""
    path = SHIPPED / f"{name}.toml" if name in shipped() else Path(name)
    if path.is_file():
        return path
    near = difflib.get_close_matches(name, shipped(), n=1, cutoff=0.4)
    hint = f"did you mean {near[0]}? " if near else ""
    raise InvalidScenario(
        name, [f"there is no such file or scenario; {hint}`holdfast chaos list` shows all"]
    )


def read(name: str, decode: Callable[[bytes], str] = bytes.decode) -> Scenario:
    """A checked scenario; InvalidScenario names every problem. `decode` makes text of a file that somebody saved."""
    path = find(name)
    try:
        with path.open("rb") as file:
            data = file.read(MAX_BYTES + 1)
        if len(data) > MAX_BYTES:
            raise ValueError("it is too large")
        made = msgspec.convert(tomllib.loads(decode(data)), Scenario)
    except msgspec.ValidationError as error:
        raise InvalidScenario(name, [_explain(str(error))]) from None
    except (OSError, ValueError) as error:
        raise InvalidScenario(name, [f"it cannot be read: {error}"]) from None
    if problems := [*_check_times(made), *_check_faults(made), *_check_measurements(made)]:
        raise InvalidScenario(name, problems)
    return made


def _explain(text: str) -> str:
    """msgspec's message with the place in front: "fault.kind: invalid value 'x'"."""
    said, _, place = text.partition(" - at `$")
    place = place.rstrip("`").replace("[...]", "").strip(".") or "the file"
    if "Invalid enum value" in said:
        wrong = said.partition("'")[2].rstrip("'")
        near = difflib.get_close_matches(wrong, list(FAULTS), n=1)
        return f"{place}: there is no {wrong!r}; " + (
            f"did you mean {near[0]}?" if near else f"there are {', '.join(FAULTS)}"
        )
    if "unknown field" in said:
        known: dict[str, Any] = {"fault": Fault, "load": Load, "upload": Upload}
        names = known.get(place, Scenario).__struct_fields__
        return f"{place}: {said.partition('unknown field ')[2]} is unknown; there are {', '.join(names)}"
    return f"{place}: {said[:1].lower()}{said[1:]}"


def _check_times(scenario: Scenario) -> list[str]:
    problems = []
    if not 1 <= scenario.seconds <= MAX_SECONDS:
        problems.append(f"seconds: use 1 to {MAX_SECONDS}")
    for number, fault in enumerate(scenario.fault, 1):
        if not 0 <= fault.at < scenario.seconds:
            problems.append(
                f"fault {number}: at = {fault.at:g} is not within the {scenario.seconds:g} s of the scenario"
            )
        if fault.seconds is not None and fault.seconds <= 0:
            problems.append(
                f"fault {number}: seconds must be more than 0; leave it out for the rest"
            )
    return problems


def _check_faults(scenario: Scenario) -> list[str]:
    problems = []
    for number, fault in enumerate(scenario.fault, 1):
        name = f"fault {number} ({fault.kind})"
        if not fault.nodes or not set(fault.nodes) <= set(range(1, NODES + 1)):
            problems.append(f"{name}: nodes must name some of 1 to {NODES}, as in nodes = [4]")
        on_drive = fault.kind in DRIVE_FAULTS
        if on_drive and not (fault.drives and set(fault.drives) <= set(range(1, DRIVES + 1))):
            problems.append(f"{name}: drives must name some of 1 to {DRIVES}, as in drives = [1]")
        if fault.drives and not on_drive:
            problems.append(f"{name}: it is about whole nodes; leave drives out")
        if fault.delay_ms < 0 or not 0 <= fault.loss_percent <= 100:
            problems.append(f"{name}: delay_ms is 0 or more, loss_percent 0 to 100")
    for node in range(1, NODES + 1):
        mine = [f for f in scenario.fault if f.kind in NODE_FAULTS and node in f.nodes]
        mine.sort(key=lambda fault: fault.at)
        for earlier, later in itertools.pairwise(mine):
            if earlier.seconds is None or earlier.at + earlier.seconds > later.at:
                problems.append(f"node {node}: {later.kind} begins before {earlier.kind} has ended")
    return problems


def _check_measurements(scenario: Scenario) -> list[str]:
    named = [("limits", name) for name in scenario.limits] + [("aims", n) for n in scenario.aims]
    known = ", ".join(MEASUREMENTS)
    return [
        f"{where}: {name!r} is no figure; there are {known}"
        for where, name in named
        if name not in MEASUREMENTS
    ]
