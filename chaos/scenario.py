"""Reads and validates scenario files: TOML that specifies a load, faults and limits (see docs/operate/chaos.md)."""

from __future__ import annotations

import difflib
import itertools
import math
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from chaos.faults import DRIVE_FAULTS, FAULTS, NODE_FAULTS, RATE_SETTINGS, Fault, FaultKind
from chaos.measurements import MEASUREMENTS

SHIPPED = Path(__file__).with_name("scenarios")
MAX_BYTES = 64 * 1024
MAX_SECONDS = 3600
NODES, DRIVES = 4, 4  # the size of every test cluster


class InvalidScenario(ValueError):
    """A scenario cannot be found, read or validated. `problems` has one message for each error."""

    def __init__(self, name: str, problems: list[str]) -> None:
        super().__init__("\n".join(f"{name}: {problem}" for problem in problems))
        self.problems = problems


class LoadSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of the verifying clients. `nodes` defaults to the unaffected nodes, or to all if there are none."""

    nodes: tuple[int, ...] = ()
    connections: int = 8
    rate: float = 80.0  # total requests per second; 0: unlimited
    reads: float = 0.5  # fraction of requests
    small_bytes: int = 4096
    large_bytes: int = 1 << 20
    large_every: int = 8  # every n-th key is large; 0: none
    timeout_s: float = 15.0
    failover: bool = False  # retry a failed request at the next of `nodes`


class UploadSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One large multipart upload, which is read back through another node."""

    size_mb: int = 256
    node: int = 1


class Scenario(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    title: str
    seconds: float
    why: str = ""
    load: LoadSettings | None = None
    upload: UploadSettings | None = None
    fault: tuple[Fault, ...] = ()
    limits: dict[str, float] = {}
    aims: dict[str, float] = {}

    @property
    def affected_nodes(self) -> set[int]:
        return {node for fault in self.fault if fault.kind in NODE_FAULTS for node in fault.nodes}

    @property
    def needs_workers(self) -> bool:
        return any(fault.kind is FaultKind.KILL_WORKER for fault in self.fault)

    @property
    def unaffected_nodes(self) -> list[int]:
        return [node for node in range(1, NODES + 1) if node not in self.affected_nodes]


def builtin_scenario_names() -> list[str]:
    return sorted(path.stem for path in SHIPPED.glob("*.toml"))


def find_scenario(name: str) -> Path:
    """Returns the file for a built-in scenario's name or a path. Raises InvalidScenario if there is none."""
    path = SHIPPED / f"{name}.toml" if name in builtin_scenario_names() else Path(name)
    if path.is_file():
        return path
    near = difflib.get_close_matches(name, builtin_scenario_names(), n=1, cutoff=0.4)
    hint = f"did you mean {near[0]}? " if near else ""
    raise InvalidScenario(
        name,
        [f"no such file or scenario; {hint}`holdfast chaos list` shows the built-in scenarios"],
    )


def read_scenario(name: str, decode: Callable[[bytes], str] = bytes.decode) -> Scenario:
    """Returns a validated scenario, or raises InvalidScenario. `decode` converts the file's bytes to text."""
    path = find_scenario(name)
    try:
        with path.open("rb") as file:
            data = file.read(MAX_BYTES + 1)
        if len(data) > MAX_BYTES:
            raise ValueError("it is larger than 64 KiB")
        made = msgspec.convert(tomllib.loads(decode(data)), Scenario)
    except msgspec.ValidationError as error:
        raise InvalidScenario(name, [_format_validation_error(str(error))]) from None
    except (OSError, ValueError) as error:
        raise InvalidScenario(name, [f"cannot read the file: {error}"]) from None
    if problems := [
        *_find_timing_errors(made),
        *_find_fault_errors(made),
        *_find_unknown_measurements(made),
    ]:
        raise InvalidScenario(name, problems)
    return made


def _format_validation_error(text: str) -> str:
    message, _, location = text.partition(" - at `$")
    location = location.rstrip("`").replace("[...]", "").strip(".") or "the file"
    if "Invalid enum value" in message:
        wrong = message.partition("'")[2].rstrip("'")
        near = difflib.get_close_matches(wrong, list(FAULTS), n=1)
        return f"{location}: unknown value {wrong!r}; " + (
            f"did you mean {near[0]}?" if near else f"valid values: {', '.join(FAULTS)}"
        )
    if "unknown field" in message:
        known: dict[str, Any] = {"fault": Fault, "load": LoadSettings, "upload": UploadSettings}
        names = known.get(location, Scenario).__struct_fields__
        return f"{location}: unknown key {message.partition('unknown field ')[2]}; valid keys: {', '.join(names)}"
    return f"{location}: {message[:1].lower()}{message[1:]}"


def _find_timing_errors(scenario: Scenario) -> list[str]:
    problems = []
    if not 1 <= scenario.seconds <= MAX_SECONDS:
        problems.append(f"seconds: must be from 1 to {MAX_SECONDS}")
    for number, fault in enumerate(scenario.fault, 1):
        if not 0 <= fault.at < scenario.seconds:
            problems.append(
                f"fault {number}: at = {fault.at:g} is not within the {scenario.seconds:g} s of the scenario"
            )
        if fault.seconds is not None and fault.seconds <= 0:
            problems.append(
                f"fault {number}: seconds must be greater than 0; omit it for a fault that lasts until the end"
            )
    return problems


def _find_fault_errors(scenario: Scenario) -> list[str]:
    problems = []
    for number, fault in enumerate(scenario.fault, 1):
        name = f"fault {number} ({fault.kind})"
        if not fault.nodes or not set(fault.nodes) <= set(range(1, NODES + 1)):
            problems.append(f"{name}: nodes must list numbers from 1 to {NODES}, as in nodes = [4]")
        on_drive = fault.kind in DRIVE_FAULTS
        if on_drive and not (fault.drives and set(fault.drives) <= set(range(1, DRIVES + 1))):
            problems.append(
                f"{name}: drives must list numbers from 1 to {DRIVES}, as in drives = [1]"
            )
        if fault.drives and not on_drive:
            problems.append(f"{name}: this fault applies to entire nodes; remove drives")
        if fault.delay_ms < 0 or not 0 <= fault.loss_percent <= 100:
            problems.append(f"{name}: delay_ms must be at least 0, and loss_percent from 0 to 100")
        problems += [f"{name}: {problem}" for problem in _find_rate_errors(fault)]
    for (one, first), (two, second) in itertools.combinations(enumerate(scenario.fault, 1), 2):
        if first.overlaps(second) and (reason := _find_conflict(first, second)):
            problems.append(f"faults {one} and {two} overlap, but {reason}")
    for node in range(1, NODES + 1):
        mine = [f for f in scenario.fault if f.kind in NODE_FAULTS and node in f.nodes]
        mine.sort(key=lambda fault: fault.at)
        for earlier, later in itertools.pairwise(mine):
            if earlier.overlaps(later):
                problems.append(f"node {node}: {later.kind} begins before {earlier.kind} has ended")
    return problems


def _find_rate_errors(fault: Fault) -> list[str]:
    accepted = RATE_SETTINGS.get(fault.kind, ())
    problems = []
    for name in sorted({name for names in RATE_SETTINGS.values() for name in names}):
        if not 0 <= getattr(fault, name) < math.inf:
            problems.append(f"{name} must be at least 0")
        elif getattr(fault, name) and name not in accepted:
            problems.append(f"{name} does not apply to this fault")
    if fault.kind is FaultKind.STARVE_CPU and not 1 <= fault.cpu_percent <= 100:
        problems.append("cpu_percent must be from 1 to 100")
    elif fault.kind is FaultKind.DNS_SLOW and not 0 < fault.delay_ms <= 60_000:
        problems.append("delay_ms must be greater than 0 and at most 60000")
    elif fault.kind in DRIVE_FAULTS and accepted and not any(getattr(fault, n) for n in accepted):
        problems.append(f"set at least one of {', '.join(accepted)}")
    return problems


def _find_conflict(first: Fault, second: Fault) -> str | None:
    """Returns the reason why two faults cannot be active together, if there is one."""
    kinds = {first.kind, second.kind}
    if kinds == {FaultKind.STARVE_CPU}:
        return "only one starve-cpu can be active"
    if FaultKind.DRIVE_FREEZE in kinds and set(first.nodes) & set(second.nodes):
        # Injecting the other fault would wait for the thaw, which the same thread performs.
        if set(first.drives) & set(second.drives):
            return "a frozen drive cannot have another fault"
        if kinds & {FaultKind.KILL, FaultKind.DRIVE_OLDER}:
            return "a process that waits for a frozen drive cannot be killed"
    return None


def _find_unknown_measurements(scenario: Scenario) -> list[str]:
    named = [("limits", name) for name in scenario.limits] + [("aims", n) for n in scenario.aims]
    known = ", ".join(MEASUREMENTS)
    return [
        f"{where}: unknown measurement {name!r}; valid names: {known}"
        for where, name in named
        if name not in MEASUREMENTS
    ]
