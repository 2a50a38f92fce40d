"""Translates the arguments of `minio server` into settings: its drives, addresses and certificate folder."""

from __future__ import annotations

import contextlib
import os
import re
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from node.base.config.authorities import NoAuthorities, list_certificate_files, read_authorities
from node.base.config.minio_variables import Translation, is_off
from node.base.config.options import ALL_ADDRESSES, Address, parse_http_listen_address
from node.base.config.volumes import POOL_MARK, Volume, format_host_port, parse_volumes
from node.base.errors import ConfigError

_DEFAULT_ADDRESS = (ALL_ADDRESSES, 9000)
_PEER_PORT_OFFSET = 2  # MinIO's nodes use the S3 port; Holdfast's peer port follows the console's
_URL = re.compile(r"(https?)://(\[[^\]]+\]|[^:/]+)(?::(\d{1,5}))?(/.*)")


@dataclass(frozen=True, slots=True, kw_only=True)
class MinioArguments:
    """The command line of `minio server`. The variables of the same meaning apply where it is silent."""

    drives: tuple[str, ...] = ()
    address: str | None = None
    console_address: str | None = None
    certs_dir: str | None = None


def list_drive_arguments(arguments: MinioArguments, variables: Mapping[str, str]) -> Sequence[str]:
    """Returns the drives. As in MinIO, the variable wins, so `server /data` can stay in a shared template."""
    return variables.get("MINIO_VOLUMES", "").split() or arguments.drives


def is_distributed(drives: Sequence[str]) -> bool:
    return any("://" in drive for drive in drives)


def translate_minio_arguments(
    arguments: MinioArguments, variables: Mapping[str, str], configured: Mapping[str, str]
) -> Translation:
    """Translates everything but the drives of a single node. `configured` has Holdfast's own settings."""
    result = Translation()
    host, port = _DEFAULT_ADDRESS
    if found := _read_address("address", arguments.address, variables, result):
        (host, port), origin = found
        result.values["s3_listen"] = (format_host_port(host, port), origin)
    elif "s3_listen" not in configured:
        result.values["s3_listen"] = (format_host_port(host, port), "default")
    console = _read_address("console-address", arguments.console_address, variables, result)
    if is_off(variables.get("MINIO_BROWSER", "")):
        # The command line needs the console's port, so it stays open on this machine alone.
        console = ("127.0.0.1", console[0][1] if console else port + 1), "environment MINIO_BROWSER"
    if console:
        result.values["console_listen"] = (format_host_port(*console[0]), console[1])
    _find_certificate(arguments.certs_dir, result)
    drives = list_drive_arguments(arguments, variables)
    if is_distributed(drives) and "volumes" not in configured:
        try:
            _translate_cluster(drives, port, configured, result)
        except ConfigError as error:
            result.problems.append(f"HOLDFAST_VOLUMES (from MinIO's drives): {error}")
    return result


def _read_address(
    flag: str, text: str | None, variables: Mapping[str, str], result: Translation
) -> tuple[Address, str] | None:
    variable = f"MINIO_{flag.upper().replace('-', '_')}"
    origin = f"flag --{flag}" if text else f"environment {variable}"
    text = text or variables.get(variable)
    if not text or (flag, text) == ("console-address", ":0"):  # MinIO would choose a port
        return None
    try:
        # A compose file's string form can pass the quotes of --console-address ":9001" on.
        return parse_http_listen_address(text.strip("\"'")), origin
    except ValueError as error:
        result.problems.append(f"{origin.split()[1]}: {error}")
        return None


def _find_certificate(certs_dir: str | None, result: Translation) -> None:
    """Enables TLS if MinIO would: if its certificate folder has public.crt or private.key. Trusts its CAs."""
    folder = Path(certs_dir or os.path.expanduser("~/.minio/certs"))
    files = {"tls_certificate": folder / "public.crt", "tls_key": folder / "private.key"}
    try:
        names = os.listdir(folder)
    except FileNotFoundError:
        return
    except OSError as error:
        result.problems.append(
            f"the certificate folder {folder} cannot be read ({error.strerror}): make it readable"
        )
        return
    if any(file.name in names for file in files.values()):
        result.values |= {name: (str(file), f"folder {folder}") for name, file in files.items()}
    if "CAs" in names:
        _find_authorities(folder / "CAs", result)


def _find_authorities(folder: Path, result: Translation) -> None:
    """MinIO creates this folder empty, and starts whatever it contains."""
    with contextlib.suppress(OSError):  # reported below
        if not list_certificate_files(folder):
            return
    try:
        read_authorities(str(folder))
    except NoAuthorities as error:
        result.warnings.append(f"MinIO's CAs are ignored: {error.reason}")
    else:
        result.values["trusted_cas"] = (str(folder), f"folder {folder}")


def _translate_cluster(
    drives: Sequence[str], s3_port: int, configured: Mapping[str, str], result: Translation
) -> None:
    entries = []
    for drive in drives:
        match = _URL.fullmatch(drive)
        if match is None:
            raise ConfigError(f"{drive!r}: write http://host:port/path for every drive")
        scheme, host, port, path = match.groups()
        if scheme == "https" and "tls_ca" not in configured:
            raise ConfigError(
                f"{drive!r} asks for TLS between nodes: set HOLDFAST_TLS_CA to the file of the CA that signed "
                "the nodes' certificates"
            )
        entries.append(f"{host}:{int(port or s3_port) + _PEER_PORT_OFFSET}{path}")
    # In MinIO, each argument with a range is a pool.
    text = (f" {POOL_MARK} " if all("..." in drive for drive in drives) else " ").join(entries)
    result.values["volumes"] = (text, "MinIO's drives")
    if "node" not in configured:
        node = _find_local_node(parse_volumes(text), s3_port + _PEER_PORT_OFFSET)
        result.values["node"] = (node, "this machine's name or address")


def _find_local_node(volumes: Sequence[Volume], peer_port: int) -> str:
    """Returns the listed node that is this process. Names come first, because peers may not resolve yet."""
    hosts = {volume.host: volume.node for volume in volumes if volume.port == peer_port}
    name = socket.gethostname().lower()
    local = [host for host in hosts if name in (host, host.split(".")[0])]
    if len(local) != 1:
        local = [host for host in hosts if is_local_host(host)]
    if len(local) != 1:
        raise ConfigError(
            f"{len(local)} of the listed nodes are this machine ({name}) at this --address: set HOLDFAST_NODE "
            f"to one of {', '.join(dict.fromkeys(volume.node for volume in volumes))}"
        )
    return hosts[local[0]]


def is_local_host(host: str) -> bool:
    """Returns whether the host has an address of this machine. The resolver's own timeout limits the wait."""
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(address)
    except OSError, UnicodeError:
        return False
    return True
