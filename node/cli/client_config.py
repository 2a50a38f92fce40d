"""Finds the node that a command addresses, and the credentials with which it signs its requests."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from node.app.launch import local_node
from node.app.launch.local_node import LocalNode, NodeDescription, get_port
from node.base.config import parsers
from node.base.config.options import Secret
from node.base.errors import ConfigError, InvalidConfig
from node.cli.healthcheck import read_url_file

DEFAULT_ENDPOINT = "http://127.0.0.1:9000"
PACKAGE_ENV_FILE = Path("/etc/holdfast/holdfast.env")
_DEFAULT_REGION = "us-east-1"
# A busy node is slow to describe itself. A command that has credentials can usually do without.
_LOOKUP_S, _OPTIONAL_LOOKUP_S = 10.0, 2.0
# The settings that commands use. Loading the declarations of all settings would slow down every command.
SETTING_PARSERS: dict[str, Callable[[str], Any]] = {
    "endpoint": parsers.parse_endpoint,
    "root_user": parsers.parse_root_user,
    "root_password": parsers.parse_password,
    "region": parsers.parse_region,
    "tls_ca": parsers.parse_pem_path,
    "trusted_cas": parsers.parse_pem_path,
    "url_file": parsers.parse_path,
    "s3_url": parsers.parse_endpoint,
}
_CREDENTIALS = ("root_user", "root_password")
_SET_CREDENTIALS = (
    "set HOLDFAST_ROOT_USER to an access key, and HOLDFAST_ROOT_PASSWORD to its secret key"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientConfig:
    """The endpoints and credentials that the command line uses to reach a cluster."""

    s3: str  # endpoints, "http://host:port"
    console: str
    user: str
    password: Secret
    region: str
    ca: str = ""  # PEM file of CAs to trust in addition to the system's
    trusted_cas: str = ""  # HOLDFAST_TRUSTED_CAS, likewise
    verify_tls: bool = True
    timeout_s: float | None = None  # replaces TIMEOUT_S, and turns off the retries of reads
    local: NodeDescription | None = None  # of the node on this machine, if the command addresses it
    s3_url: str = ""  # HOLDFAST_S3_URL

    @property
    def public_s3(self) -> str:
        """The S3 URL to print for other programs, which check the name in the certificate."""
        return self.s3_url or (self.local.public_s3 if self.local else "") or self.s3

    @property
    def public_ca(self) -> str:
        """The file that other programs must trust to use `public_s3`, or ""."""
        local = self.local
        return local.ca_file if local and self.public_s3 == local.public_s3 else ""


def load_client_config(
    environ: Mapping[str, str], *, endpoint: str | None = None, console: str | None = None
) -> ClientConfig:
    """Reads the endpoint and credentials from the environment or a local node. Raises ConfigError without them."""
    values = _read_settings(environ, endpoint)
    s3, console = values.get("endpoint"), console and _check_url("--console", console).rstrip("/")
    if not s3 and (urls := read_url_file(values.get("url_file"))):
        s3, console = urls[0], console or urls[1]
    is_selected, s3 = bool(s3 or console), _check_url("the endpoint", s3 or DEFAULT_ENDPOINT)
    credentials = _get_credentials(values)
    timeout_s = _OPTIONAL_LOOKUP_S if credentials else _LOOKUP_S
    node = _find_node(s3, console, timeout_s)
    if node is None and not is_selected:
        node = _find_default_node(timeout_s)
    if credentials is None:
        node, credentials = _find_credentials(node, is_selected)
    elif node and not node.is_trusted and node.read_credentials() != credentials:
        node = None
    if credentials is None:
        raise ConfigError(_explain_missing_credentials(s3, node))
    local = node.description if node else None
    return ClientConfig(
        s3=local.s3 if local else s3,
        console=local.console if local else console or default_console_endpoint(s3),
        user=credentials[0],
        password=Secret(credentials[1]),
        region=values.get("region") or (local and local.region) or _DEFAULT_REGION,
        ca=values.get("tls_ca", ""),
        trusted_cas=values.get("trusted_cas", ""),
        local=local,
        s3_url=values.get("s3_url") or _get_selected_public_url(s3, local),
    )


def follow_local_node(config: ClientConfig) -> ClientConfig:
    """Returns the settings with the node's present URLs and certificates, if it runs on this machine."""
    node = _find_node(config.s3, config.console or None, _OPTIONAL_LOOKUP_S)
    if node is None or not node.is_trusted:
        return config
    own = node.description
    return replace(config, s3=own.s3, console=own.console, local=own)


def default_console_endpoint(s3: str) -> str:
    """Returns the default console endpoint for an S3 endpoint: the same host, one port higher."""
    parts = urlsplit(s3)
    host = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname
    return f"{parts.scheme}://{host}:{get_port(s3) + 1}"


def describe_closed_port(url: str) -> str:
    """Says how to start or select a node."""
    select = "select another with --endpoint URL or HOLDFAST_ENDPOINT"
    if not _is_loopback(url):
        return f"no node is running at {url}. Start it there, or {select}"
    start = "Start one with `holdfast serve FOLDER`"
    if PACKAGE_ENV_FILE.exists():
        start = "Start it with `sudo systemctl start holdfast`"
    ports = [port for port in local_node.list_node_ports() if port != get_port(url)]
    if len(ports) == 1:
        select = f"select the one on this machine with --endpoint http://127.0.0.1:{ports[0]}"
    return f"no node is running at {url}. {start}, or {select}"


def _read_settings(environ: Mapping[str, str], endpoint: str | None = None) -> dict[str, Any]:
    """Returns the settings of SETTING_PARSERS that are set. Raises InvalidConfig."""
    variables = {f"HOLDFAST_{name.upper()}": name for name in SETTING_PARSERS}
    texts = {name: environ[key] for key, name in variables.items() if environ.get(key)}
    others = [key for key in environ if key.startswith(("HOLDFAST_", "MINIO_"))]
    if set(others) <= variables.keys():
        try:
            texts |= {"endpoint": endpoint} if endpoint else {}
            return {name: SETTING_PARSERS[name](text) for name, text in texts.items()}
        except ValueError:
            pass  # reported below, with its origin
    return _resolve_settings(environ, endpoint, *SETTING_PARSERS)


def _resolve_settings(
    environ: Mapping[str, str], endpoint: str | None, *names: str
) -> dict[str, Any]:
    """Also reads the configuration file, files with secrets and MinIO's variables."""
    from node.base.config.settings import parse_setting_values
    from node.base.config.sources import resolve_settings

    resolved = resolve_settings({"endpoint": endpoint}, environ)
    problems: list[str] = []
    parsed = parse_setting_values(resolved, problems)
    wanted = (
        "HOLDFAST_ENDPOINT",
        "HOLDFAST_ROOT_USER",
        "HOLDFAST_ROOT_PASSWORD",
        "HOLDFAST_REGION",
    )
    problems = [problem for problem in problems if problem.startswith(wanted)]
    if not all(resolved.values[name].text for name in _CREDENTIALS):
        # Misspelled or unreadable credentials must not turn into root's.
        problems += resolved.problems
    if problems:
        raise InvalidConfig(tuple(problems))
    is_set = {name for name, value in resolved.values.items() if value.origin != "default"}
    return {name: parsed[name] for name in names if name in is_set and parsed[name] is not None}


def _get_credentials(values: Mapping[str, Any]) -> tuple[str, str] | None:
    """Raises InvalidConfig for half of a pair, which must not turn into root's credentials."""
    missing = [name for name in _CREDENTIALS if name not in values]
    if len(missing) == 1:
        raise InvalidConfig((f"HOLDFAST_{missing[0].upper()} is not set: {_SET_CREDENTIALS}",))
    return None if missing else (values["root_user"], values["root_password"].value)


def _check_url(what: str, url: str) -> str:
    try:
        get_port(url)
    except ValueError:
        raise ConfigError(f"{what} has an invalid host or port: write http://host:port") from None
    return url


def _find_node(s3: str, console: str | None, timeout_s: float) -> LocalNode | None:
    node = local_node.find_trusted_node(s3, console, timeout_s)
    console = console or default_console_endpoint(s3)
    return node or local_node.find_node_by_urls(s3, console, timeout_s)


def _find_default_node(timeout_s: float) -> LocalNode | None:
    """Finds a node that listens on another address than the default, unless that leads elsewhere, as a tunnel does."""
    node = local_node.find_node_by_port(get_port(DEFAULT_ENDPOINT), timeout_s)
    return node if node and _is_closed(DEFAULT_ENDPOINT) else None


def _find_credentials(
    node: LocalNode | None, is_selected: bool
) -> tuple[LocalNode | None, tuple[str, str] | None]:
    """Looks on the node's drives, and then in the settings of an installed package, which may name another port."""
    if node and (found := node.read_credentials()):
        return node, found
    if node is None and is_selected:
        return None, None
    from node.base.config.env_files import read_env_file

    try:
        variables = read_env_file(PACKAGE_ENV_FILE)
    except OSError, ValueError:
        return node, None
    values = _resolve_settings(variables, None, "s3_listen", *_CREDENTIALS)
    port = values["s3_listen"][1] if "s3_listen" in values else get_port(DEFAULT_ENDPOINT)
    node = node or local_node.find_node_by_port(port, _LOOKUP_S)
    if node is None or not node.is_trusted or get_port(node.description.s3) != port:
        return node, None
    return node, _get_credentials(values) or node.read_credentials()


def _explain_missing_credentials(s3: str, node: LocalNode | None) -> str:
    if node is None and _is_loopback(s3) and _is_closed(s3):
        return describe_closed_port(s3)
    problem = (
        f"this command needs credentials for the node at {node.description.s3 if node else s3}"
    )
    if node and os.geteuid() not in (0, node.uid):
        return f"{problem}, which another Unix user runs. Use `sudo`, or {_SET_CREDENTIALS}"
    return f"{problem}: {_SET_CREDENTIALS}"


def _get_selected_public_url(s3: str, local: NodeDescription | None) -> str:
    """A name that the user chose for the node is more useful to other programs than the loopback address."""
    if local is None or _is_loopback(s3) or not _is_loopback(local.public_s3 or local.s3):
        return ""
    return s3 if local.s3.startswith("http:") else ""


def _is_loopback(url: str) -> bool:
    host = urlsplit(url).hostname or ""
    return host in ("localhost", "::1") or host.startswith("127.")


def _is_closed(url: str) -> bool:
    try:
        socket.create_connection((urlsplit(url).hostname, get_port(url)), 2.0).close()
    except OSError as error:
        return not isinstance(error, TimeoutError)
    return False
