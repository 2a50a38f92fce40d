"""`holdfast serve`, and `holdfast server`, which takes MinIO's command line."""

from __future__ import annotations

import asyncio
import gc
import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Annotated

import typer

from node.base.config.file_modes import use_private_umask
from node.base.config.minio_arguments import MinioArguments
from node.base.config.settings import InvalidConfig
from node.base.config.sources import ResolvedSettings, get_os_environ, resolve_settings
from node.base.errors import ConfigError, Unavailable
from node.cli.client import RequestFailed
from node.cli.terminal_output import print_line
from node.runtime.system.shutdown import exit_process

_GO_FLAG = re.compile(r"^-[a-z]{2}")
_GLOBAL_FLAGS_WITH_VALUE = ("--certs-dir", "-S", "--config-dir", "-C")


def register_commands(app: typer.Typer) -> None:
    app.command("serve")(serve)
    app.command("server")(serve_like_minio)


def normalize_minio_command_line(words: Sequence[str]) -> list[str]:
    """Rewrites MinIO's other spellings of `server`: after `minio` or global flags, and long flags with one hyphen.

    Returns any other command line unchanged.
    """
    rest = [_GO_FLAG.sub(r"-\g<0>", word) for word in words]
    if rest[:1] == ["minio"]:
        del rest[0]
    position = 0
    while position < len(rest) and rest[position].startswith("-"):
        position += 2 if rest[position] in _GLOBAL_FLAGS_WITH_VALUE else 1
    if rest[position : position + 1] != ["server"]:
        return list(words)
    return ["server", *rest[:position], *rest[position + 1 :]]


def serve(
    folders: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[FOLDER]...",
            show_default=False,
            help="Drives of a single node, such as /data or /data/disk{1...4}. Missing folders are "
            "created, and so are credentials if none are set.",
        ),
    ] = None,
    volumes: Annotated[
        str | None,
        typer.Option(help="Drives of all nodes, such as node{1...4}:9002/data/disk{1...4}."),
    ] = None,
    node: Annotated[
        str | None, typer.Option(help="This node's host:port, as listed in the volumes.")
    ] = None,
    join: Annotated[
        str | None,
        typer.Option(
            metavar="TOKEN",
            help="Join the cluster in which `holdfast node invite` printed this token, at the address --node "
            "(default: this machine's IP address and the S3 port + 2). Ignored once the node has joined. Other "
            "users of this machine can see arguments, but not HOLDFAST_JOIN.",
        ),
    ] = None,
    s3_listen: Annotated[str | None, typer.Option(help="Listen address of the S3 API.")] = None,
    console_listen: Annotated[
        str | None, typer.Option(help="Listen address of the console.")
    ] = None,
    peer_listen: Annotated[str | None, typer.Option(help="Listen address for other nodes.")] = None,
    parity: Annotated[str | None, typer.Option(help="Parity shards per stripe.")] = None,
    durability: Annotated[
        str | None,
        typer.Option(
            help="strict (default) syncs each write to disk. relaxed does not, and is only for benchmarks."
        ),
    ] = None,
    workers: Annotated[
        str | None, typer.Option(help="Number of processes that serve clients.")
    ] = None,
    log_level: Annotated[str | None, typer.Option(help="debug, info, warning, error.")] = None,
    config: Annotated[str | None, typer.Option(help="Configuration file (TOML).")] = None,
    # For the image's default command. A plain FOLDER there would override HOLDFAST_VOLUMES.
    default_folder: Annotated[str | None, typer.Option(hidden=True)] = None,
) -> None:
    """Run one node. Flags override HOLDFAST_ environment variables, which override the configuration file."""
    flags = {
        "volumes": volumes,
        "node": node,
        "join": join,
        "s3_listen": s3_listen,
        "console_listen": console_listen,
        "peer_listen": peer_listen,
        "parity": parity,
        "durability": durability,
        "workers": workers,
        "log_level": log_level,
        "config": config,
    }
    if folders and volumes:
        raise ConfigError("the drives are named twice: give folders or --volumes, not both")
    resolved = resolve_settings(flags, get_os_environ(), folders=folders or ())
    # A node with a name belongs to a cluster, and must not start alone because its list of drives is missing.
    is_listed = resolved.values["node"].text and not resolved.values["join"].text
    is_configured = resolved.values["volumes"].text or is_listed
    if default_folder and not is_configured and not resolved.problems:
        resolved = resolve_settings(flags, get_os_environ(), folders=[default_folder])
    _run_node(resolved)


def serve_like_minio(
    drives: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[DRIVE]...",
            show_default=False,
            help="Folders, such as /data, or the URLs of a cluster, such as http://node{1...4}/data{1...2}.",
        ),
    ] = None,
    address: Annotated[
        str | None, typer.Option(help="Listen address of the S3 API, such as :9000.")
    ] = None,
    console_address: Annotated[
        str | None, typer.Option(help="Listen address of the console, such as :9001.")
    ] = None,
    certs_dir: Annotated[
        str | None,
        typer.Option("--certs-dir", "-S", help="Folder with public.crt and private.key."),
    ] = None,
    quiet: Annotated[bool, typer.Option("--quiet", help="Log only warnings and errors.")] = False,
    json: Annotated[bool, typer.Option("--json", help="Log JSON, even on a terminal.")] = False,
    anonymous: Annotated[bool, typer.Option("--anonymous", hidden=True)] = False,
    # This flag chose whether an ETag is the MD5 of the object, which matters only for a takeover.
    compat: Annotated[bool, typer.Option("--compat/--no-compat", hidden=True)] = True,
    config_dir: Annotated[str | None, typer.Option("--config-dir", "-C", hidden=True)] = None,
) -> None:
    """Run one node with MinIO's command line, MINIO_ variables and behaviour."""
    if config_dir and not certs_dir:
        certs_dir = f"{config_dir}/certs"
    arguments = MinioArguments(
        drives=tuple(drives or ()),
        address=address,
        console_address=console_address,
        certs_dir=certs_dir,
    )
    flags = {"log_level": "warning" if quiet else None, "log_format": "json" if json else None}
    flags["minio_etags"] = None if compat else "random"
    resolved = resolve_settings(flags, get_os_environ(), minio=arguments)
    if anonymous:
        warning = "--anonymous has no effect: logs hide secrets, but not bucket and object names"
        resolved = replace(resolved, warnings=(*resolved.warnings, warning))
    _run_node(resolved)


def _print_notice(text: str) -> None:
    print_line(f"holdfast: {text}", err=True)


def _join_cluster(resolved: ResolvedSettings) -> None:
    from node.app.joining.joiner import join_cluster

    try:
        has_joined = asyncio.run(join_cluster(resolved, _print_notice))
    except Unavailable as error:  # a service manager retries after this exit code
        raise RequestFailed(f"{error}. To continue the join, run this command again") from error
    if has_joined:
        exit_process(0, restart=True)  # a process that has used gRPC cannot fork workers


def _run_node(resolved: ResolvedSettings) -> None:
    use_private_umask()
    gc.disable()  # start-up creates no garbage; the node enables collection again afterwards
    # These are imported late, so that errors appear and other commands start quickly.
    from node.app.launch.prepare import prepare_launch

    try:
        if resolved.values["join"].text:
            _join_cluster(resolved)
        launch = prepare_launch(resolved)
    except ConfigError as error:
        if resolved.values["alert_urls"].text and not isinstance(error, InvalidConfig):
            from node.app.alerting.failed_start import report_refused_launch

            for problem in report_refused_launch(resolved, str(error)):
                _print_notice(problem)
        raise
    from node.app import process
    from node.app.announce import announce

    settings = launch.settings
    process.serve(settings, process.start_fork_server(settings), partial(announce, launch), launch)
