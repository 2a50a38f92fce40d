"""Validates a node's configuration and builds its `Settings`. node.base.config.sources provides the raw values.

All problems are reported together, each with its remedy. A node does not start with an invalid configuration.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Any, cast

from erasure.errors import ErasureError
from erasure.geometry import group_drives
from erasure.sites import default_pool_parity, interleave_sites
from node.base.config.authorities import Authorities, read_authorities
from node.base.config.console_url import get_base_path
from node.base.config.data_ports import DataPorts, describe_data_port_problems
from node.base.config.declarations import BY_NAME, OPTIONS, DeclaredSettings
from node.base.config.event_settings import check_event_settings
from node.base.config.options import (
    Address,
    Secret,
)
from node.base.config.sources import (
    ResolvedSettings,
    SettingValue,
    get_os_environ,
    resolve_settings,
)
from node.base.config.tls import TlsFiles
from node.base.config.volumes import (
    LOCAL_HOST,
    Volume,
    format_host_port,
    node_names,
    parse_volume_entries,
    sites_by_node,
)
from node.base.config.workers import (
    default_memory_limit,
    default_worker_count,
    describe_insufficient_memory,
    describe_unbudgeted_drives,
)
from node.base.errors import ConfigError
from node.base.errors import InvalidConfig as InvalidConfig
from node.base.limits import MAX_NODE_DRIVES

SINGLE_NODE_PEER_LISTEN = ("127.0.0.1", 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfiguredPool:
    """A pool as the volume list defines it. `sites` has one entry per node, or is empty."""

    nodes: tuple[str, ...]
    drives_per_node: int
    sites: tuple[str, ...] = ()

    @property
    def nodes_interleaved_by_site(self) -> tuple[str, ...]:
        """The permanent node order of a new pool, interleaved so that each erasure set has drives at every site."""
        return interleave_sites(self.nodes, self.sites)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings(DeclaredSettings):
    """The validated configuration of one node: the declared settings, and what is derived from them."""

    address: str = ""  # HOLDFAST_NODE, if that may differ from the id
    listed_volumes: tuple[Volume, ...] = ()  # as configured, if this node is renamed in `volumes`
    admitting_nodes: tuple[str, ...] = ()  # the addresses of the pool in HOLDFAST_JOIN_POOL
    retired_keks: tuple[bytes, ...] = field(default=(), repr=False)  # from the stored secrets
    any_region: bool = True  # no region is configured, so signatures for any region are accepted
    replication_targets_file: str | None = None  # read again for renewed credentials
    workers_on_demand: bool = False  # they run only under load
    tls: TlsFiles | None = None
    authorities: tuple[bytes, ...] = field(default=(), repr=False)  # of `trusted_cas`, in DER form
    warnings: tuple[str, ...] = ()
    shown: tuple[tuple[str, str, str], ...] = ()  # (variable, masked value, origin) of each option

    @property
    def console_base_path(self) -> str:
        return get_base_path(self.console_url)

    @property
    def event_targets(self) -> frozenset[str]:
        """The names of the webhooks, and NAME:KIND of each broker."""
        return frozenset({*self.webhooks, *self.event_brokers})

    @property
    def node_names(self) -> tuple[str, ...]:
        return node_names(self.volumes)

    @property
    def volume_list(self) -> tuple[Volume, ...]:
        """The volume list as configured, whose names are addresses."""
        return self.listed_volumes or self.volumes

    @property
    def configured_address(self) -> str:
        """Where peers reach this node, or "" if only the layout says so."""
        return self.address or ("" if self.volume_list[0].host == LOCAL_HOST else self.node)

    @property
    def local_drive_paths(self) -> tuple[str, ...]:
        """The paths of this node's drives, ordered by drive index."""
        return tuple(volume.path for volume in self.volumes if volume.node == self.node)

    @property
    def pools(self) -> tuple[ConfiguredPool, ...]:
        """The configured pools, in order. The drive format records which of them the cluster has adopted."""
        return group_into_pools(self.volumes)


def load_settings(
    flags: Mapping[str, str | None] | None = None, environ: Mapping[str, str] | None = None
) -> Settings:
    """Returns the validated configuration. Raises InvalidConfig with every problem."""
    return build_settings(
        resolve_settings(flags or {}, get_os_environ() if environ is None else environ)
    )


def parse_setting_values(resolved: ResolvedSettings, problems: list[str]) -> dict[str, Any]:
    """Returns each option's parsed value, or None if it is unset or invalid. Appends errors to `problems`."""
    parsed: dict[str, Any] = {}
    for name, value in resolved.values.items():
        parsed[name] = None
        if value.text is None:
            continue
        try:
            parsed[name] = (
                parse_volume_entries(value.entries)
                if value.entries
                else value.option.parse(value.text)
            )
        except (ValueError, ConfigError) as error:
            source = (
                ""
                if value.origin == f"environment {value.option.env_variable}"
                else f" ({value.origin})"
            )
            problems.append(f"{value.option.env_variable}{source}: {error}")
    return parsed


def build_settings(resolved: ResolvedSettings) -> Settings:
    """Validates the values individually and in combination. Raises InvalidConfig with every problem."""
    problems = list(resolved.problems)
    parsed = parse_setting_values(resolved, problems)
    for option in OPTIONS:
        is_missing = option.required and resolved.values[option.name].text is None
        if is_missing and not any(p.startswith(option.env_variable) for p in problems):
            problems.append(f"{option.env_variable} is not set: {option.required}")
    volumes = cast(tuple[Volume, ...] | None, parsed["volumes"])
    node = None
    if volumes is not None:
        node = _resolve_node_name(volumes, parsed["node"], problems)
        for pool, members in groupby(volumes, key=lambda volume: volume.pool):
            # The configured parity applies to the first pool.
            check_pool_geometry(tuple(members), None if pool else parsed["parity"], problems)
    _set_default_peer_listen_address(volumes, node, resolved, parsed)
    for domain in parsed["domain"] or ():
        _check_domains_do_not_overlap(domain, parsed["website_domain"], problems)
    tls = _parse_tls_files(parsed, problems)
    authorities = _read_trusted_cas(parsed, problems)
    _reject_placeholder_secrets(parsed, problems)
    if parsed["audit"] and parsed["audit"].value[0] != "/" and not parsed["audit_outbox"]:
        problems.append(
            "HOLDFAST_AUDIT_OUTBOX is not set: specify a directory for queued audit records, "
            "such as /var/lib/holdfast/audit"
        )
    if parsed["vault"] and not parsed["vault_token_file"]:
        problems.append(
            "HOLDFAST_VAULT_TOKEN_FILE is not set: specify the file that contains the Vault token"
        )
    event_warnings = check_event_settings(resolved, parsed, problems)
    drives = sum(volume.node == node for volume in volumes or ())
    memory_warnings = _resolve_memory_and_workers(drives, resolved, parsed, problems)
    _disable_data_ports_for_grpc(resolved, parsed)
    _check_port_conflicts(parsed, problems)
    _check_login_names(parsed, problems)
    _check_ldap_max_age(parsed, problems)
    admitting_nodes = _list_admitting_nodes(volumes or (), node, parsed, problems)
    if problems:
        raise InvalidConfig(tuple(problems))
    assert volumes is not None and node is not None
    values = {o.attribute: o.empty if parsed[o.name] is None else parsed[o.name] for o in OPTIONS}
    declared, region = Settings(**values), resolved.values["region"]
    return replace(
        declared,
        node=node,
        address="" if declared.node == node else declared.node,
        admitting_nodes=admitting_nodes,
        previous_cluster_secret=declared.previous_cluster_secret
        or _legacy_secret_with_byte_order_mark(resolved),
        any_region=region.origin == "default" or region.text is None,
        replication_targets_file=resolved.values["replication_targets"].path,
        workers_on_demand=resolved.values["workers"].text is None,
        tls=tls,
        authorities=authorities.certificates,
        warnings=(*resolved.warnings, *memory_warnings, *event_warnings, *authorities.warnings),
        shown=tuple(
            (v.option.env_variable, v.display_value, v.origin if v.text else "not set")
            for v in resolved.values.values()
        ),
    )


_PLACEHOLDER = "replace-me"


def _resolve_memory_and_workers(
    drives: int, resolved: ResolvedSettings, parsed: dict[str, Any], problems: list[str]
) -> tuple[str, ...]:
    """Sets the default memory limit and number of workers, and checks them together. Returns warnings."""
    if resolved.values["memory_limit"].text is None:
        parsed["memory_limit"] = default_memory_limit(parsed["workers"], drives)
    limit = parsed["memory_limit"]
    if limit is None:  # invalid, and already reported
        return ()
    workers = parsed["workers"] = parsed["workers"] or default_worker_count(limit, drives)
    problems += filter(None, [describe_insufficient_memory(workers, limit, drives)])
    return tuple(filter(None, [describe_unbudgeted_drives(workers, limit, drives)]))


def _legacy_secret_with_byte_order_mark(resolved: ResolvedSettings) -> Secret | None:
    """Returns the cluster secret with its file's byte order mark, which earlier versions treated as part of it.

    As the previous secret, it decrypts what those versions stored and authenticates their nodes.
    """
    secret = resolved.values["cluster_secret"]
    with_bom = (secret if secret.text else resolved.values["root_password"]).with_bom
    return Secret(with_bom) if with_bom else None


def _resolve_node_name(
    volumes: tuple[Volume, ...], node: str | None, problems: list[str]
) -> str | None:
    names = node_names(volumes)
    if node in names:
        return node
    if node is None and len(names) == 1:
        return names[0]
    if node is not None and volumes[0].host == LOCAL_HOST:
        if _parse_own_address(node) is None:
            problems.append(f"HOLDFAST_NODE={node}: write host:port, as in node1:9002")
        return names[0]
    listed = ", ".join(names)
    if node is None:
        problems.append(
            f"HOLDFAST_NODE is not set: set it to this node's name in the volume list, one of {listed}"
        )
        return None
    near = difflib.get_close_matches(node, names, n=1, cutoff=0.5)
    hint = f"; did you mean {near[0]}?" if near else ""
    problems.append(f"HOLDFAST_NODE={node} is not in HOLDFAST_VOLUMES, which has {listed}{hint}")
    return None


def _list_admitting_nodes(
    volumes: tuple[Volume, ...], node: str | None, parsed: dict[str, Any], problems: list[str]
) -> tuple[str, ...]:
    number: int | None = parsed["join_pool"]
    if number is None or node is None:
        return ()
    *pools, own = group_into_pools(volumes)
    if own.nodes != (node,) or number > len(pools) or not parsed["cluster_secret"]:
        problems.append(
            f"HOLDFAST_JOIN_POOL={number} needs HOLDFAST_CLUSTER_SECRET, and a HOLDFAST_VOLUMES "
            "that has this pool and ends with a + and this node's drives"
        )
        return ()
    return pools[number - 1].nodes


def _parse_own_address(address: str | None) -> Volume | None:
    try:
        first = parse_volume_entries([f"{address}/drive"])[0]
    except ConfigError:
        return None
    return first if first.node == address else None


def group_into_pools(volumes: tuple[Volume, ...]) -> tuple[ConfiguredPool, ...]:
    """Groups a validated volume list into pools. All nodes of a pool have the same number of drives."""
    pools = []
    for _, members in groupby(volumes, key=lambda volume: volume.pool):
        listed = tuple(members)
        nodes = node_names(listed)
        pools.append(
            ConfiguredPool(
                nodes=nodes,
                drives_per_node=len(listed) // len(nodes),
                sites=tuple(sites_by_node(listed).values()),
            )
        )
    return tuple(pools)


def check_pool_geometry(
    volumes: tuple[Volume, ...], parity: int | None, problems: list[str]
) -> None:
    """Appends to `problems` why these drives cannot form one pool."""
    names = node_names(volumes)
    counts = [sum(volume.node == name for volume in volumes) for name in names]
    if len(set(counts)) > 1:
        listed = ", ".join(f"{name}: {count}" for name, count in zip(names, counts, strict=True))
        problems.append(f"HOLDFAST_VOLUMES: give every node the same number of drives ({listed})")
        return
    if counts[0] > MAX_NODE_DRIVES:
        problems.append(
            f"HOLDFAST_VOLUMES lists {counts[0]} drives per node, but the limit is "
            f"{MAX_NODE_DRIVES}: list fewer, or run several nodes on each machine and name the "
            "machine as their site"
        )
        return
    try:
        sets = group_drives(counts)
    except ErasureError as error:
        problems.append(f"HOLDFAST_VOLUMES: {error}")
        return
    drives, sites = len(sets[0]), tuple(sites_by_node(volumes).values())
    if parity is None or (parity == 0 and drives == 1):
        return
    if not 1 <= parity <= drives // 2:
        problems.append(
            f"HOLDFAST_PARITY={parity} is not valid for stripes of {drives} drives: use 1 to "
            f"{drives // 2}, or unset it for the default of "
            f"{default_pool_parity(len(names), counts[0], sites)}"
            if drives > 1
            else f"HOLDFAST_PARITY={parity}: a single drive has no parity; unset it"
        )


def _set_default_peer_listen_address(
    volumes: tuple[Volume, ...] | None,
    node: str | None,
    resolved: ResolvedSettings,
    parsed: dict[str, Any],
) -> None:
    """Defaults the peer listen address to the port in this node's name, which is where peers connect."""
    value = resolved.values["peer_listen"]
    if value.text is not None:
        return
    mine = next((volume for volume in volumes or () if volume.node == node), None)
    mine = _parse_own_address(parsed["node"]) or mine
    if mine is None:
        parsed["peer_listen"], origin = value.option.empty, "default"
    elif mine.host == LOCAL_HOST:
        parsed["peer_listen"], origin = (
            SINGLE_NODE_PEER_LISTEN,
            "default (a single node has no peers)",
        )
    else:
        parsed["peer_listen"], origin = ("0.0.0.0", mine.port), "default (port of this node)"
    text = format_host_port(*parsed["peer_listen"])
    resolved.values["peer_listen"] = SettingValue(option=value.option, text=text, origin=origin)


def _disable_data_ports_for_grpc(resolved: ResolvedSettings, parsed: dict[str, Any]) -> None:
    if parsed["peer_transport"]:  # parsed as `grpc_only`
        parsed["data_ports"] = DataPorts(enabled=False)
        resolved.values["data_ports"] = SettingValue(
            option=BY_NAME["data_ports"], text="off", origin="HOLDFAST_PEER_TRANSPORT=grpc"
        )


def _parse_tls_files(parsed: dict[str, Any], problems: list[str]) -> TlsFiles | None:
    certificate, key, ca = parsed["tls_certificate"], parsed["tls_key"], parsed["tls_ca"]
    if certificate and key:
        return TlsFiles(certificate=certificate, key=key, ca=ca)
    if certificate or key or ca:
        problems.append(
            "HOLDFAST_TLS_CERTIFICATE and HOLDFAST_TLS_KEY must be set together: set both or neither"
        )
    return None


def _read_trusted_cas(parsed: dict[str, Any], problems: list[str]) -> Authorities:
    try:
        return read_authorities(parsed["trusted_cas"])
    except ConfigError as error:
        problems.append(str(error))
        return Authorities()


def _reject_placeholder_secrets(parsed: dict[str, Any], problems: list[str]) -> None:
    """Rejects the documentation's placeholder secrets. One is allowed as the previous secret, to rotate it out."""
    for name in ("root_password", "cluster_secret"):
        secret = cast(Secret | None, parsed[name])
        if secret is not None and secret.value.lower().startswith(_PLACEHOLDER):
            problems.append(
                f"{BY_NAME[name].env_variable} is a publicly known placeholder from an example: "
                "generate a secret with `openssl rand -hex 32`. If a cluster already uses "
                f"the placeholder, keep it in {BY_NAME['cluster_secret_previous'].env_variable} "
                "until every node has the new secret"
            )


def _check_domains_do_not_overlap(domain: str, website: str | None, problems: list[str]) -> None:
    if website and f".{domain}".endswith(f".{website}"):
        problems.append(
            f"HOLDFAST_WEBSITE_DOMAIN {website} overlaps the host names of HOLDFAST_DOMAIN: "
            f"use a separate domain, such as web.{domain}"
        )


def _check_login_names(parsed: dict[str, Any], problems: list[str]) -> None:
    for number, name in enumerate(parsed["openid_logins"] or (), 1):
        if name in (parsed["openid_providers"] or ()):
            problems.append(
                f"HOLDFAST_OPENID_LOGINS: entry {number} has a name that HOLDFAST_OPENID_PROVIDERS has too: "
                "rename one of them"
            )


def _check_ldap_max_age(parsed: dict[str, Any], problems: list[str]) -> None:
    interval_s, max_age_s = (
        parsed[name] or BY_NAME[name].empty for name in ("ldap_check_interval", "ldap_max_age")
    )
    if max_age_s < 2 * interval_s:
        problems.append(
            "HOLDFAST_LDAP_MAX_AGE is less than twice HOLDFAST_LDAP_CHECK_INTERVAL, so users would lose access "
            f"between two checks: set it to {2 * interval_s:.0f}s or more, or shorten the interval"
        )


def _check_port_conflicts(parsed: dict[str, Any], problems: list[str]) -> None:
    taken: dict[int, str] = {}
    for name in ("s3_listen", "console_listen", "peer_listen"):
        address = cast(Address | None, parsed[name])
        if address is None:
            continue
        other = taken.setdefault(address[1], name)
        if other != name:
            problems.append(
                f"{BY_NAME[name].env_variable} uses the same port as {BY_NAME[other].env_variable} "
                f"({address[1]}): use different ports"
            )
    if parsed["data_ports"] is not None:
        others = {BY_NAME[name].env_variable: port for port, name in taken.items()}
        problems += describe_data_port_problems(
            parsed["data_ports"], parsed["workers"] or 1, others
        )
