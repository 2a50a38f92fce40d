"""`holdfast dev`: runs a local cluster, with one process per node, until Ctrl-C."""

from __future__ import annotations

import asyncio
import ctypes
import fcntl
import json
import os
import secrets
import shlex
import shutil
import signal
import socket
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Annotated

import typer

from chaos.running_clusters import HOLD_FILE, PERMIT_FILE
from node.base import file_lookup
from node.base.config.drive_reserve import DriveReserve
from node.base.config.file_modes import make_private
from node.base.config.settings import InvalidConfig, load_settings, parse_setting_values
from node.base.config.sources import SettingValue, get_os_environ, resolve_settings
from node.base.config.workers import recommended_memory_bytes
from node.base.errors import ConfigError
from node.base.limits import MAX_NODE_DRIVES, MIB
from node.cli.client import probe_http_status
from node.cli.local_commands import assign_sites_evenly
from node.cli.terminal_output import make_plain_console, make_table, print_document, print_line
from node.cluster.drives.format_file import FormatError, decode_format
from node.runtime.system.shielding import shield
from node.runtime.system.system_resources import SystemClock

READY_TIMEOUT_S = 300.0  # until every node accepts writes
STOP_TIMEOUT_S = 10.0  # between SIGTERM and SIGKILL
# Longest time that `holdfast chaos` can keep a killed node down, in case that command has died.
MAX_DOWNTIME_S = 120.0
_READY = "/health/ready/write"
_POLL_S = 0.2
_PROGRESS_INTERVAL_S = 5.0
_LOG_LINES = 20
_PORTS_PER_NODE = 10
# -P keeps the working directory off sys.path, where a file such as rich.py would shadow a dependency.
NODE_COMMAND = (sys.executable, "-P", "-m", "node.cli", "serve")
_PARENT_DEATH_SIGNAL = 1  # PR_SET_PDEATHSIG of prctl(2)
# Settings that a local cluster ignores, with the explanation to print. All others are passed to the nodes.
IGNORED = {
    "volumes": "see --nodes, --drives and --dir",
    "node": "each node has its own name",
    "s3_listen": "see --base-port",
    "console_listen": "see --base-port",
    "peer_listen": "see --base-port",
    "data_ports": "the nodes share an address",
    "parity": "see --parity",
    "durability": "see --durability",
    "tls_certificate": "the nodes speak plain HTTP on 127.0.0.1",
    "tls_key": "the nodes speak plain HTTP on 127.0.0.1",
    "tls_ca": "the nodes speak plain HTTP on 127.0.0.1",
}
# Settings that `resolve_credentials` handles, or that apply only to commands or to the image.
NOT_FORWARDED = ("root_user", "root_password", "cluster_secret", "endpoint", "url_file")


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    user: str
    password: str
    cluster_secret: str


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalNode:
    """One node of the local cluster."""

    name: str
    directory: Path
    environment: Mapping[str, str]
    s3: str
    console: str

    @property
    def log_path(self) -> Path:
        return self.directory / "log"


def run_dev_cluster(
    nodes: Annotated[int, typer.Option(min=1, max=64, help="Number of nodes.")] = 4,
    drives: Annotated[
        int, typer.Option(min=1, max=MAX_NODE_DRIVES, help="Number of drives per node.")
    ] = 4,
    sites: Annotated[
        int, typer.Option(min=1, help="Number of simulated sites (data centres or rooms).")
    ] = 1,
    directory: Annotated[
        Path,
        typer.Option("--dir", metavar="FOLDER", help="Folder for drives, logs and credentials."),
    ] = Path("var/cluster"),
    base_port: Annotated[
        int,
        typer.Option(
            metavar="PORT",
            min=1024,
            max=65000,
            help="S3 port of the first node. The console uses +1, peers +2 and the next node +10.",
        ),
    ] = 9000,
    parity: Annotated[
        int | None, typer.Option(help="Parity shards of each object: how many drives may fail.")
    ] = None,
    durability: Annotated[
        str | None,
        typer.Option(
            metavar="MODE",
            help="strict (default) syncs each write to disk. relaxed does not, and is only for benchmarks.",
        ),
    ] = None,
    allow_chaos: Annotated[
        bool,
        typer.Option(
            "--allow-chaos",
            help="Allow `holdfast chaos run --dir` to inject faults. Also restarts any node that exits.",
        ),
    ] = False,
) -> None:
    """Start a cluster on this machine, to try Holdfast.

    It prints its addresses and root credentials, and runs until you press Ctrl-C. Its data stays for the next start.
    """
    directory = directory.absolute()
    _create_cluster_directory(directory)
    lock = lock_directory(directory)
    environ = get_os_environ()
    credentials = resolve_credentials(directory, environ)
    members = build_local_nodes(
        nodes=nodes, drives=drives, directory=directory, base_port=base_port, credentials=credentials,
        parity=parity, durability=durability, environ=environ, sites=sites,
    )  # fmt: skip
    check_matches_existing_cluster(directory, nodes, drives, base_port)
    for line in describe_ignored_settings(environ):
        _warn(line)
    taken = find_busy_ports(base_port, nodes)
    if taken:
        raise ConfigError(
            f"ports already in use: {', '.join(taken)}. Free them, or use another --base-port"
        )
    full = check_free_space(directory, load_settings({}, members[0].environment).drive_reserve)
    if full:
        _warn(full)
    for member in members:
        for number in range(1, drives + 1):
            (member.directory / f"disk{number}").mkdir(parents=True, exist_ok=True)
    permit = directory / PERMIT_FILE
    try:
        if allow_chaos:
            _write_private_file(permit, _format_chaos_access_file(members, credentials))
        code = asyncio.run(LocalCluster(members, credentials, auto_restart=allow_chaos).run())
    finally:
        permit.unlink(missing_ok=True)
        lock.close()
    raise typer.Exit(code)


# ---- planning ------------------------------------------------------------------------------------------
def resolve_credentials(directory: Path, environ: Mapping[str, str]) -> Credentials:
    """Takes each credential from the environment or from an earlier run, or generates and saves a new one."""
    resolved = resolve_settings({}, environ)
    problems = list(resolved.problems)
    given = parse_setting_values(resolved, problems)
    if problems:
        raise InvalidConfig(tuple(problems))
    path = directory / "credentials.json"
    kept: dict[str, str] = {}
    if file_lookup.exists(path):
        try:
            kept = dict(json.loads(path.read_text()))
        except ValueError:
            raise ConfigError(
                f"{path} is damaged: restore it, or remove it together with the drives"
            ) from None
    made = {
        "user": kept.get("user") or f"root-{secrets.token_hex(4)}",
        "password": kept.get("password") or secrets.token_hex(20),
        "cluster_secret": kept.get("cluster_secret") or secrets.token_hex(32),
    }
    if made != kept:
        _write_private_file(path, json.dumps(made, indent=1) + "\n")
    password, secret = given["root_password"], given["cluster_secret"]
    return Credentials(
        user=given["root_user"] or made["user"],
        password=password.value if password else made["password"],
        cluster_secret=secret.value if secret else made["cluster_secret"],
    )


def build_local_nodes(
    *,
    nodes: int,
    drives: int,
    directory: Path,
    base_port: int,
    credentials: Credentials,
    parity: int | None,
    durability: str | None,
    environ: Mapping[str, str],
    sites: int = 1,
) -> tuple[LocalNode, ...]:
    """Returns the nodes with their environments. Validates the shared configuration by loading the first node's."""
    ports = [base_port + _PORTS_PER_NODE * index for index in range(nodes)]
    marks = [f"{site}=" for site in assign_sites_evenly(nodes, sites)] or [""] * nodes
    volumes = " ".join(
        f"{mark}127.0.0.1:{port + 2}{directory}/node{index}/disk{number}"
        for index, (port, mark) in enumerate(zip(ports, marks, strict=True), 1)
        for number in range(1, drives + 1)
    )
    shared = {name: value for name, value in environ.items() if not name.startswith("HOLDFAST_")}
    shared |= {
        value.option.env_variable: value.text
        for name, value in _read_user_settings(environ).items()
        if value.text is not None and name not in IGNORED and name not in NOT_FORWARDED
    }
    shared |= {
        "HOLDFAST_VOLUMES": volumes,
        "HOLDFAST_ROOT_USER": credentials.user,
        "HOLDFAST_ROOT_PASSWORD": credentials.password,
        "HOLDFAST_CLUSTER_SECRET": credentials.cluster_secret,
    }
    # The nodes share a machine, so each gets one process.
    if nodes > 1 and "HOLDFAST_WORKERS" not in shared:
        limit_mib = recommended_memory_bytes(1, drives) // MIB
        shared.setdefault("HOLDFAST_MEMORY_LIMIT", f"{limit_mib}MiB")
    if parity is not None:
        shared["HOLDFAST_PARITY"] = str(parity)
    if durability is not None:
        shared["HOLDFAST_DURABILITY"] = durability
    members = []
    for index, port in enumerate(ports, 1):
        own = {
            "HOLDFAST_NODE": f"127.0.0.1:{port + 2}",
            "HOLDFAST_S3_LISTEN": f"127.0.0.1:{port}",
            "HOLDFAST_CONSOLE_LISTEN": f"127.0.0.1:{port + 1}",
            "HOLDFAST_PEER_LISTEN": f"127.0.0.1:{port + 2}",
        }
        members.append(
            LocalNode(
                name=f"node{index}",
                directory=directory / f"node{index}",
                environment=shared | own,
                s3=f"http://127.0.0.1:{port}",
                console=f"http://127.0.0.1:{port + 1}",
            )
        )
    load_settings({}, members[0].environment)
    return tuple(members)


def _read_user_settings(environ: Mapping[str, str]) -> dict[str, SettingValue]:
    return {
        name: v for name, v in resolve_settings({}, environ).values.items() if v.origin != "default"
    }


def describe_ignored_settings(environ: Mapping[str, str]) -> list[str]:
    return [
        f"{value.option.env_variable} is ignored ({value.origin}): {IGNORED[name]}"
        for name, value in _read_user_settings(environ).items()
        if name in IGNORED
    ]


def _warn(text: str) -> None:
    print_line(f"holdfast dev: {text}", err=True)


def check_matches_existing_cluster(
    directory: Path, nodes: int, drives: int, base_port: int
) -> None:
    """Raises ConfigError if the existing cluster has another topology or port; its drives identify nodes by port."""
    try:
        cluster = decode_format((directory / "node1" / "disk1" / "format.json").read_bytes())
    except OSError, FormatError:
        return  # no cluster yet, or a problem that the nodes will report
    first = cluster.pools[0]
    port = min(int(node.rpartition(":")[2]) for node in first.nodes) - 2
    if (len(first.nodes), first.drives_per_node, port) != (nodes, drives, base_port):
        raise ConfigError(
            f"the cluster in {directory} was created with --nodes {len(first.nodes)} --drives "
            f"{first.drives_per_node} --base-port {port}: use these options, or another --dir "
            "for a new cluster"
        )


def _create_cluster_directory(directory: Path) -> None:
    if any(character in str(directory) for character in " {},\t\n"):
        raise ConfigError(f"--dir {directory}: use a path without spaces, commas and braces")
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(f"cannot create --dir {directory}: {error.strerror}") from error


def check_free_space(directory: Path, reserve: DriveReserve) -> str:
    """Returns a warning if the disk is too full for writes. Raises ConfigError instead if no cluster exists yet."""
    disk = shutil.disk_usage(directory)
    kept = reserve.reserved_bytes(disk.total)
    if disk.free > kept:
        return ""
    text = (
        f"the disk of {directory} is full: {disk.free // MIB} MiB are free, and drives keep {kept // MIB} MiB "
        "in reserve. Free some space, use another --dir, or set HOLDFAST_DRIVE_RESERVE=100MiB"
    )
    if not any(file_lookup.glob(directory, "node*/disk*/format.json")):
        raise ConfigError(text)
    return f"{text}. Until then the cluster accepts only reads and deletes"


def lock_directory(directory: Path) -> IO[str]:
    """Locks the directory until the returned file is closed, so that two clusters never share drives."""
    file = (directory / "lock").open("w")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        file.close()
        raise ConfigError(
            f"a cluster is already running in {directory}: stop it, or use another --dir and --base-port"
        ) from None
    return file


def find_busy_ports(base_port: int, nodes: int) -> list[str]:
    taken = []
    for port in (
        base_port + _PORTS_PER_NODE * n + offset for n in range(nodes) for offset in range(3)
    ):
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError, OverflowError:
                taken.append(str(port))
    return taken


def _format_chaos_access_file(members: tuple[LocalNode, ...], credentials: Credentials) -> str:
    """Returns the connection details for `holdfast chaos`. The existence of their file permits fault injection."""
    nodes = [
        {"s3": m.s3, "console": m.console, "peer": m.environment["HOLDFAST_NODE"]} for m in members
    ]
    details = {"user": credentials.user, "password": credentials.password, "nodes": nodes}
    return json.dumps(details, indent=1) + "\n"


def _write_private_file(path: Path, text: str) -> None:
    temporary = path.with_suffix(".new")
    temporary.unlink(missing_ok=True)
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "w") as file:
        file.write(text)
    temporary.replace(path)


# ---- running -------------------------------------------------------------------------------------------
def _die_with_parent() -> None:
    """Runs in the child, so that the node stops if `holdfast dev` is killed."""
    ctypes.CDLL(None).prctl(_PARENT_DEATH_SIGNAL, signal.SIGTERM)


class LocalCluster:
    """Starts, supervises and stops the node processes."""

    def __init__(
        self,
        members: tuple[LocalNode, ...],
        credentials: Credentials,
        command: tuple[str, ...] = NODE_COMMAND,
        auto_restart: bool = False,  # restart a node that exits, unless `holdfast chaos` keeps it down
    ) -> None:
        self._auto_restart = auto_restart
        self._closing = asyncio.Event()
        self._members = members
        self._credentials = credentials
        self._command = command
        self._processes: dict[str, asyncio.subprocess.Process] = {}
        self._stop = asyncio.Event()
        self._clock = SystemClock()

    @property
    def processes(self) -> tuple[asyncio.subprocess.Process, ...]:
        return tuple(self._processes.values())

    async def run(self) -> int:
        """Returns the exit code: 0 after a requested stop, 1 if a node crashed or never became ready."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._stop.set)
        try:
            for member in self._members:
                await self._start_node(member)
            watch = [
                asyncio.ensure_future(self._supervise_node(member)) for member in self._members
            ]
            stop_requested = asyncio.ensure_future(self._stop.wait())
            ready = asyncio.ensure_future(self._wait_until_ready())
            pending = {*watch, stop_requested, ready}
            while True:
                done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                if stop_requested in done:
                    self._print("stopping")
                    return 0
                for member, task in zip(self._members, watch, strict=True):
                    if task in done and not (
                        ready.done() and self._report_if_stopped_cleanly(member)
                    ):
                        self._report_exit(member)
                        return 1
                if all(task.done() for task in watch):
                    return 0
                if ready in done:
                    if not ready.result():
                        return 1
                    self._print_ready()
        finally:
            await self._stop_all()

    async def _start_node(self, member: LocalNode) -> None:
        with member.log_path.open("ab") as log:
            make_private(log.fileno())
            self._processes[member.name] = await asyncio.create_subprocess_exec(
                *self._command, stdin=asyncio.subprocess.DEVNULL, stdout=log, stderr=log,
                env=dict(member.environment),
                start_new_session=True, preexec_fn=_die_with_parent,
            )  # fmt: skip

        (member.directory / "pid").write_text(f"{self._processes[member.name].pid}\n")

    async def _supervise_node(self, member: LocalNode) -> None:
        """Returns when the node has exited and will not be restarted."""
        await self._processes[member.name].wait()
        while self._auto_restart:
            held, since = member.directory / HOLD_FILE, self._clock.monotonic()
            while held.exists() and self._clock.monotonic() - since < MAX_DOWNTIME_S:
                await self._clock.sleep(_POLL_S)
            if self._closing.is_set():
                return
            held.unlink(missing_ok=True)
            await self._start_node(member)
            await self._processes[member.name].wait()

    async def _wait_until_ready(self) -> bool:
        started = reported = self._clock.monotonic()
        waiting = list(self._members)
        while waiting:
            states = await asyncio.gather(
                *(asyncio.to_thread(probe_http_status, member.s3, _READY) for member in waiting)
            )
            waiting = [m for m, status in zip(waiting, states, strict=True) if status != 200]
            now = self._clock.monotonic()
            if waiting and now - started > READY_TIMEOUT_S:
                self._print(
                    f"not ready after {READY_TIMEOUT_S:.0f} s: {', '.join(m.name for m in waiting)}"
                )
                self._print_log_tail(waiting[0])
                return False
            if waiting and now - reported > _PROGRESS_INTERVAL_S:
                reported = now
                self._print(f"waiting for {', '.join(member.name for member in waiting)}")
            if waiting:
                await self._clock.sleep(_POLL_S)
        return True

    async def _stop_all(self) -> None:
        self._closing.set()
        running = [process for process in self._processes.values() if process.returncode is None]
        for process in running:
            process.send_signal(signal.SIGTERM)
        stopped = asyncio.gather(*(process.wait() for process in running))
        try:
            await asyncio.wait_for(shield(stopped), STOP_TIMEOUT_S)
        except TimeoutError:
            for process in running:
                if process.returncode is None:
                    process.kill()
            await stopped

    def _report_if_stopped_cleanly(self, member: LocalNode) -> bool:
        """Returns whether the node exited cleanly, for example after `holdfast node stop`, and reports it if so."""
        stopped = self._processes[member.name].returncode == 0
        if stopped:
            self._print(f"{member.name} was stopped; the other nodes keep running")
        return stopped

    # ---- output ----
    def _print(self, text: str) -> None:
        print_line(f"holdfast dev: {text}")

    def _report_exit(self, member: LocalNode) -> None:
        code = self._processes[member.name].returncode
        self._print(f"{member.name} exited with code {code}; stopping the other nodes")
        self._print_log_tail(member)

    def _print_log_tail(self, member: LocalNode) -> None:
        lines = member.log_path.read_text(errors="replace").splitlines()[-_LOG_LINES:]
        self._print(f"last lines of {member.log_path}:")
        for line in lines:
            print_line(f"  {line}")

    def _print_ready(self) -> None:
        table = make_table("node", "S3 endpoint", "console")
        for member in self._members:
            table.add_row(member.name, member.s3, member.console)
        make_plain_console().print(table)
        self._print(f"logs are in {self._members[0].directory.parent}/node*/log")
        print_document(
            format_ready_message(self._members[0].s3, self._credentials, self._members) + "\n"
        )
        # Scripts wait for this exact line.
        print_line("ready")


def _find_program() -> str:
    """Returns the command's full path, because `make run` adds .venv to its own PATH but not to the user's."""
    program = Path(sys.executable).with_name("holdfast")
    return shlex.quote(str(program)) if program.exists() else "holdfast"


def format_ready_message(
    endpoint: str, credentials: Credentials, members: tuple[LocalNode, ...]
) -> str:
    region = members[0].environment.get("HOLDFAST_REGION") or "us-east-1"
    user, password = shlex.quote(credentials.user), shlex.quote(credentials.password)
    return f"""
access key  {credentials.user}
secret key  {credentials.password}

With the holdfast command:

  export HOLDFAST_ENDPOINT={endpoint}
  export HOLDFAST_ROOT_USER={user} HOLDFAST_ROOT_PASSWORD={password}
  {_find_program()} status

With the AWS CLI:

  export AWS_ACCESS_KEY_ID={user} AWS_SECRET_ACCESS_KEY={password}
  export AWS_DEFAULT_REGION={region} AWS_ENDPOINT_URL={endpoint}
  aws s3 mb s3://demo
  aws s3 cp README.md s3://demo/
  aws s3 ls s3://demo/

With boto3:

  import boto3
  s3 = boto3.client("s3", endpoint_url="{endpoint}", region_name="{region}",
                    aws_access_key_id={json.dumps(credentials.user, ensure_ascii=False)},
                    aws_secret_access_key={json.dumps(credentials.password, ensure_ascii=False)})
  s3.create_bucket(Bucket="demo")
  s3.put_object(Bucket="demo", Key="hello", Body=b"hello")
  print(s3.get_object(Bucket="demo", Key="hello")["Body"].read())

Ctrl-C stops the cluster; its data stays.
"""
