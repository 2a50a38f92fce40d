"""`holdfast serve`, and `holdfast server`, which takes MinIO's command line."""

from __future__ import annotations

import asyncio
import faulthandler
import gc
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

_STDERR = 2  # the descriptor, because the node replaces sys.stderr with a queue


def serve(
    folders: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[FOLDER]...",
            show_default=False,
            help="Folders that store the data, one on each drive, such as /data or /mnt/disk{1...4}. "
            "Missing folders are created.",
        ),
    ] = None,
    volumes: Annotated[
        str | None,
        typer.Option(
            help="In place of folders, for a cluster with a fixed list: the drives of all nodes, "
            "such as node{1...4}:9002/data/disk{1...4}."
        ),
    ] = None,
    node: Annotated[
        str | None,
        typer.Option(help="In a cluster: the host:port at which other nodes reach this one."),
    ] = None,
    join: Annotated[
        str | None,
        typer.Option(
            metavar="TOKEN",
            help="Join a cluster, with the token that `holdfast node invite` printed there. Other nodes reach "
            "this one at --node (default: this machine's IP address and the S3 port + 2). Ignored once the node "
            "has joined. To hide the token from other users of this machine, set HOLDFAST_JOIN instead.",
        ),
    ] = None,
    s3_listen: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="Address of the S3 API. Default: 0.0.0.0:9000."),
    ] = None,
    console_listen: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT",
            help="Address of the web console. Default: with folders, the S3 port + 1.",
        ),
    ] = None,
    peer_listen: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT", help="Address for other nodes. Default: the port of --node."
        ),
    ] = None,
    parity: Annotated[
        str | None,
        typer.Option(
            metavar="N",
            help="How many drives may fail without loss of data. Applies at the first start only; "
            "`holdfast plan` shows the choices.",
        ),
    ] = None,
    durability: Annotated[
        str | None,
        typer.Option(
            help="strict (default) syncs each write to disk. relaxed does not, and is only for benchmarks."
        ),
    ] = None,
    workers: Annotated[
        str | None,
        typer.Option(help="Number of processes that serve clients. Default: as the load needs."),
    ] = None,
    log_level: Annotated[
        str | None, typer.Option(help="debug, info (default), warning or error.")
    ] = None,
    config: Annotated[
        str | None,
        typer.Option(
            metavar="FILE",
            help='TOML file of settings, with lines such as tls_certificate = "/etc/cert.pem".',
        ),
    ] = None,
    # For the image's default command. A plain FOLDER there would override HOLDFAST_VOLUMES.
    default_folder: Annotated[str | None, typer.Option(hidden=True)] = None,
) -> None:
    """Start a node that stores objects in the given folders. It runs until you press Ctrl-C.

    The first start generates root credentials and prints them, unless HOLDFAST_ROOT_USER and HOLDFAST_ROOT_PASSWORD
    are set. With two or more drives, objects survive the failure of a drive.

    Keep other settings, such as HTTPS and alerts, in a file for --config. `holdfast config` lists them all. Flags
    override HOLDFAST_ environment variables, which override that file.
    """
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
        typer.Option("--certs-dir", "-S", help="Folder with public.crt, private.key and CAs/."),
    ] = None,
    quiet: Annotated[bool, typer.Option("--quiet", help="Log only warnings and errors.")] = False,
    json: Annotated[bool, typer.Option("--json", help="Log JSON, even on a terminal.")] = False,
    anonymous: Annotated[bool, typer.Option("--anonymous", hidden=True)] = False,
    # This flag chose whether an ETag is the MD5 of the object, which matters only for a takeover.
    compat: Annotated[bool, typer.Option("--compat/--no-compat", hidden=True)] = True,
    config_dir: Annotated[str | None, typer.Option("--config-dir", "-C", hidden=True)] = None,
) -> None:
    """Start a node in place of `minio server`, with MinIO's arguments, MINIO_ variables and behaviour."""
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
    from node.runtime.network.verification import trust_authorities

    settings = launch.settings
    trust_authorities(settings.authorities)  # before the fork, so that the workers have them
    faulthandler.enable(_STDERR)  # a crash in a C library would otherwise leave nothing in the log
    process.serve(settings, process.start_fork_server(settings), partial(announce, launch), launch)
