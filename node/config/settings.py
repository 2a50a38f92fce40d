"""The node's checked configuration. node.config.sources says where each value comes from.

Every problem is collected and reported at once, and each says what to do; nothing starts on a configuration that
is wrong.
"""

from __future__ import annotations

import difflib
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, Literal, cast

from erasure.errors import ErasureError
from erasure.geometry import layout
from erasure.sites import dealt, pool_parity
from node.config import feature_levels
from node.config.drive_reserve import DEFAULT_RESERVE, DriveReserve
from node.config.options import BY_NAME, Address, OpenIdLogin, RemoteTargetConfig, Secret
from node.config.sources import ResolvedSettings, SettingValue, environment, resolve
from node.config.tls import TlsFiles
from node.config.volumes import LOCAL_HOST, Volume, join_address, node_names, site_names
from node.config.workers import default_memory_limit, default_workers, memory_problem
from node.errors import ConfigError
from node.limits import MIB, MIN_PASSWORD_CHARACTERS

Durability = Literal["strict", "relaxed"]


class InvalidConfig(ConfigError):
    """Everything that is wrong with a configuration. `problems`: one sentence each."""

    def __init__(self, problems: tuple[str, ...]) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfiguredPool:
    """Nodes that the volume list names together, each with so many drives. `sites`: one for each, or none at all."""

    nodes: tuple[str, ...]
    drives_per_node: int
    sites: tuple[str, ...] = ()

    @property
    def dealt(self) -> tuple[str, ...]:
        """The nodes in the order that a new pool gets, and keeps: each of its sets has drives of every site."""
        return dealt(self.nodes, self.sites)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """A checked configuration of one node."""

    volumes: tuple[Volume, ...]
    node: str  # "host:port" of this node, as in the volumes
    root_user: str
    root_password: Secret
    cluster_secret: Secret | None = None
    previous_cluster_secret: Secret | None = None
    s3_listen: Address = ("0.0.0.0", 9000)
    console_listen: Address = ("0.0.0.0", 9001)
    peer_listen: Address = ("0.0.0.0", 9002)
    parity: int | None = None  # None: as stored in the cluster, or the default of its geometry
    durability: Durability | None = None  # None: as stored in the cluster, or strict
    region: str = "us-east-1"
    domain: str | None = None
    website_domain: str | None = None
    s3_url: str | None = None
    webhooks: Mapping[str, Secret] = field(default_factory=dict)  # name -> address
    replication_targets: Mapping[str, RemoteTargetConfig] = field(default_factory=dict)  # by name
    replication_targets_file: str | None = None  # read again for renewed credentials
    storage_classes: Mapping[str, str] = field(default_factory=dict)  # TARGET/BUCKET by name
    openid_logins: Mapping[str, OpenIdLogin] = field(default_factory=dict)  # likewise
    lifecycle_day_s: float = 86400.0
    endpoint: str | None = None
    memory_limit_bytes: int = 512 * MIB
    workers: int = 1  # processes that serve clients; one is the node's own
    drive_reserve: DriveReserve = DEFAULT_RESERVE
    direct_io: bool = True
    feature_level: int = feature_levels.NEWEST
    guarded: bool = True  # False: only to measure what the guard costs
    log_level: str = "info"
    trusted_proxies: tuple[str, ...] = ()
    vault: str | None = None  # the address of a transit engine
    vault_token_file: str | None = None  # there where `vault` is
    audit: Secret | None = None  # a path or an address
    audit_outbox: str | None = None  # there unless `audit` is a path
    audit_when_full: str = "drop"
    tls: TlsFiles | None = None
    warnings: tuple[str, ...] = ()
    shown: tuple[
        tuple[str, str, str], ...
    ] = ()  # (variable, value or stars, origin) of each option

    @property
    def node_names(self) -> tuple[str, ...]:
        """All nodes in listed order."""
        return node_names(self.volumes)

    @property
    def local_paths(self) -> tuple[str, ...]:
        """The paths of this node's drives; their order is the drive index."""
        return tuple(volume.path for volume in self.volumes if volume.node == self.node)

    @property
    def drives_per_node(self) -> tuple[int, ...]:
        counts = Counter(volume.node for volume in self.volumes)
        return tuple(counts[node] for node in self.node_names)

    @property
    def pools(self) -> tuple[ConfiguredPool, ...]:
        """The listed pools, in order; what the cluster has of them is in the format of its drives."""
        return listed_pools(self.volumes)

    @property
    def alone(self) -> bool:
        """A cluster of this node only: no peers."""
        return len(self.node_names) == 1


def load(
    flags: Mapping[str, str | None] | None = None, environ: Mapping[str, str] | None = None
) -> Settings:
    """The checked configuration of a node; InvalidConfig names every problem."""
    return build(resolve(flags or {}, environment() if environ is None else environ))


def parse_values(resolved: ResolvedSettings, problems: list[str]) -> dict[str, Any]:
    """Each option's parsed value, None where it is absent or wrong (then a problem is added)."""
    parsed: dict[str, Any] = {}
    for name, value in resolved.values.items():
        parsed[name] = None
        if value.text is None:
            continue
        try:
            parsed[name] = value.option.parse(value.text)
        except (ValueError, ConfigError) as error:
            source = (
                ""
                if value.origin == f"environment {value.option.variable}"
                else f" ({value.origin})"
            )
            problems.append(f"{value.option.variable}{source}: {error}")
    return parsed


def build(resolved: ResolvedSettings) -> Settings:
    """Checks what was resolved, alone and together; InvalidConfig names every problem."""
    problems = list(resolved.problems)
    parsed = parse_values(resolved, problems)
    for name, advice in _REQUIRED.items():
        if resolved.values[name].text is None and not _reported(name, problems):
            problems.append(f"{BY_NAME[name].variable} is not set: {advice}")
    volumes = cast(tuple[Volume, ...] | None, parsed["volumes"])
    node = None
    if volumes is not None:
        node = _choose_node(volumes, parsed["node"], problems)
        _check_geometry(volumes, parsed["parity"], problems)
    _default_peer_listen(volumes, node, resolved, parsed)
    _check_listens(parsed, problems)
    _check_domains(parsed["domain"], parsed["website_domain"], problems)
    tls = _tls_files(parsed, problems)
    _check_secrets(parsed, problems)
    if parsed["audit"] and parsed["audit"].value[0] != "/" and not parsed["audit_outbox"]:
        problems.append(
            "HOLDFAST_AUDIT_OUTBOX is not set: name a folder for lines that wait, as in /var/lib/holdfast/audit"
        )
    if parsed["vault"] and not parsed["vault_token_file"]:
        problems.append(
            "HOLDFAST_VAULT_TOKEN_FILE is not set: name the file with the token for the Vault"
        )
    if resolved.values["memory_limit"].text is None:
        parsed["memory_limit"] = default_memory_limit(parsed["workers"])
    if parsed["workers"] and parsed["memory_limit"]:
        problems += filter(None, [memory_problem(parsed["workers"], parsed["memory_limit"])])
    if problems:
        raise InvalidConfig(tuple(problems))
    assert volumes is not None and node is not None
    return Settings(
        volumes=volumes,
        node=node,
        root_user=parsed["root_user"],
        root_password=parsed["root_password"],
        cluster_secret=parsed["cluster_secret"],
        previous_cluster_secret=parsed["cluster_secret_previous"] or _secret_with_bom(resolved),
        s3_listen=parsed["s3_listen"],
        console_listen=parsed["console_listen"],
        peer_listen=parsed["peer_listen"],
        parity=parsed["parity"],
        durability=parsed["durability"],
        region=parsed["region"],
        domain=parsed["domain"],
        website_domain=parsed["website_domain"],
        s3_url=parsed["s3_url"],
        webhooks=parsed["webhooks"] or {},
        replication_targets=parsed["replication_targets"] or {},
        replication_targets_file=resolved.values["replication_targets"].path,
        storage_classes=parsed["storage_classes"] or {},
        openid_logins=parsed["openid_logins"] or {},
        lifecycle_day_s=parsed["lifecycle_day_s"],
        endpoint=parsed["endpoint"],
        memory_limit_bytes=parsed["memory_limit"],
        workers=parsed["workers"] or default_workers(parsed["memory_limit"]),
        drive_reserve=parsed["drive_reserve"] or DEFAULT_RESERVE,
        direct_io=parsed["direct_io"] != "off",
        log_level=parsed["log_level"],
        feature_level=parsed["feature_level"],
        guarded=parsed["guard"] != "off",
        trusted_proxies=parsed["trusted_proxies"] or (),
        vault=parsed["vault"],
        vault_token_file=parsed["vault_token_file"],
        audit=parsed["audit"],
        audit_outbox=parsed["audit_outbox"],
        audit_when_full=parsed["audit_when_full"],
        tls=tls,
        warnings=resolved.warnings,
        shown=tuple(
            (v.option.variable, v.shown, v.origin if v.text else "not set")
            for v in resolved.values.values()
        ),
    )


_REQUIRED = {
    "volumes": "name the drives of all nodes, as in node{1...4}:9002/data/disk{1...4}",
    "root_user": "choose the name of the root access key; there is no default",
    "root_password": f"choose a secret of {MIN_PASSWORD_CHARACTERS} or more characters, or name its file "
    "in HOLDFAST_ROOT_PASSWORD_FILE; there is no default",
}


_PLACEHOLDER = "replace-me"


def _secret_with_bom(resolved: ResolvedSettings) -> Secret | None:
    """The cluster secret with the byte order mark that earlier versions took for a part of it: as the previous
    secret it opens what they stored, and their nodes are understood."""
    secret = resolved.values["cluster_secret"]
    with_bom = (secret if secret.text else resolved.values["root_password"]).with_bom
    return Secret(with_bom) if with_bom else None


def _reported(name: str, problems: list[str]) -> bool:
    return any(problem.startswith(BY_NAME[name].variable) for problem in problems)


def _choose_node(volumes: tuple[Volume, ...], node: str | None, problems: list[str]) -> str | None:
    names = node_names(volumes)
    if node in names:
        return node
    if node is None and len(names) == 1:
        return names[0]
    listed = ", ".join(names)
    if node is None:
        problems.append(
            f"HOLDFAST_NODE is not set: say which node of the volumes this is, one of {listed}"
        )
        return None
    near = difflib.get_close_matches(node, names, n=1, cutoff=0.5)
    hint = f"; did you mean {near[0]}?" if near else ""
    problems.append(f"HOLDFAST_NODE={node} is not in HOLDFAST_VOLUMES, which has {listed}{hint}")
    return None


def listed_pools(volumes: tuple[Volume, ...]) -> tuple[ConfiguredPool, ...]:
    """Of a checked list: all nodes of a pool have as many drives."""
    pools = []
    for _, members in groupby(volumes, key=lambda volume: volume.pool):
        listed = tuple(members)
        nodes = node_names(listed)
        pools.append(
            ConfiguredPool(
                nodes=nodes,
                drives_per_node=len(listed) // len(nodes),
                sites=tuple(site_names(listed).values()),
            )
        )
    return tuple(pools)


def _check_geometry(volumes: tuple[Volume, ...], parity: int | None, problems: list[str]) -> None:
    """Each pool has a shape; `parity` is that of the first one."""
    for pool, members in groupby(volumes, key=lambda volume: volume.pool):
        check_pool(tuple(members), None if pool else parity, problems)


def check_pool(volumes: tuple[Volume, ...], parity: int | None, problems: list[str]) -> None:
    """Appends to `problems` why these drives cannot form one pool."""
    names = node_names(volumes)
    counts = [sum(volume.node == name for volume in volumes) for name in names]
    if len(set(counts)) > 1:
        listed = ", ".join(f"{name}: {count}" for name, count in zip(names, counts, strict=True))
        problems.append(f"HOLDFAST_VOLUMES: give every node the same number of drives ({listed})")
        return
    try:
        sets = layout(counts)
    except ErasureError as error:
        problems.append(f"HOLDFAST_VOLUMES: {error}")
        return
    drives, sites = len(sets[0]), tuple(site_names(volumes).values())
    if parity is None or (parity == 0 and drives == 1):
        return
    if not 1 <= parity <= drives // 2:
        problems.append(
            f"HOLDFAST_PARITY={parity} does not fit stripes of {drives} drives: use 1 to {drives // 2}, "
            f"or leave it out for the default of {pool_parity(len(names), counts[0], sites)}"
            if drives > 1
            else f"HOLDFAST_PARITY={parity}: a single drive has no parity; leave it out"
        )


def _default_peer_listen(
    volumes: tuple[Volume, ...] | None,
    node: str | None,
    resolved: ResolvedSettings,
    parsed: dict[str, Any],
) -> None:
    """Peers reach this node at the port of its name, so by default that is where it listens."""
    value = resolved.values["peer_listen"]
    if value.text is not None:
        return
    mine = next((volume for volume in volumes or () if volume.node == node), None)
    if mine is None or mine.host == LOCAL_HOST:
        parsed["peer_listen"], origin = ("0.0.0.0", 9002), "default"
    else:
        parsed["peer_listen"], origin = ("0.0.0.0", mine.port), "default (port of this node)"
    text = join_address(*parsed["peer_listen"])
    resolved.values["peer_listen"] = SettingValue(option=value.option, text=text, origin=origin)


def _tls_files(parsed: dict[str, Any], problems: list[str]) -> TlsFiles | None:
    certificate, key, ca = parsed["tls_certificate"], parsed["tls_key"], parsed["tls_ca"]
    if certificate and key:
        return TlsFiles(certificate=certificate, key=key, ca=ca)
    if certificate or key or ca:
        problems.append(
            "HOLDFAST_TLS_CERTIFICATE and HOLDFAST_TLS_KEY go together: name both files, or neither"
        )
    return None


def _check_secrets(parsed: dict[str, Any], problems: list[str]) -> None:
    """Those of the documentation's examples are known to everybody. As the previous secret one is let in: so a
    cluster that runs with it gets another."""
    for name in ("root_password", "cluster_secret"):
        secret = cast(Secret | None, parsed[name])
        if secret is not None and secret.value.lower().startswith(_PLACEHOLDER):
            problems.append(
                f"{BY_NAME[name].variable} is the placeholder of an example, which everybody knows: put a random one "
                "there, as `openssl rand -hex 32` makes it. Where a cluster runs with it already, keep the old one as "
                f"{BY_NAME['cluster_secret_previous'].variable} until every node has the new one"
            )


def _check_domains(domain: str | None, website: str | None, problems: list[str]) -> None:
    """Host names of the S3 API must not be those of web sites."""
    if domain and website and f".{domain}".endswith(f".{website}"):
        problems.append(
            f"HOLDFAST_WEBSITE_DOMAIN {website} takes the host names of HOLDFAST_DOMAIN: "
            f"give it a name of its own, as in web.{domain}"
        )


def _check_listens(parsed: dict[str, Any], problems: list[str]) -> None:
    taken: dict[int, str] = {}
    for name in ("s3_listen", "console_listen", "peer_listen"):
        address = cast(Address | None, parsed[name])
        if address is None:
            continue
        other = taken.setdefault(address[1], name)
        if other != name:
            problems.append(
                f"{BY_NAME[name].variable} has the port of {BY_NAME[other].variable} ({address[1]}): "
                "give each its own"
            )
