"""Defines every setting: its name, parser, default and help text."""

from __future__ import annotations

import ipaddress
import itertools
import math
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from node.base.config.console_url import parse_console_url
from node.base.config.data_ports import parse_data_ports
from node.base.config.drive_reserve import parse_reserve
from node.base.config.feature_levels import NEWEST, OLDEST
from node.base.config.openid_providers import parse_sign_on_providers
from node.base.config.sizes import parse_binary_size
from node.base.config.volumes import format_host_port, parse_volumes
from node.base.config.workers import parse_worker_count
from node.base.limits import MIB, MIN_MEMORY_BYTES, MIN_PASSWORD_CHARACTERS

MIN_USER_CHARACTERS = 3
MIN_CLUSTER_SECRET_CHARACTERS = 16
MAX_ALERT_URLS = 8  # each delivery is a process
PREFIX = "HOLDFAST_"

Address = tuple[str, int]
ALL_ADDRESSES = ""  # the host of an HTTP port that listens on IPv4 and IPv6
LOOPBACK_BY_WILDCARD = {ALL_ADDRESSES: "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}


@dataclass(frozen=True, slots=True)
class Secret:
    """A value that is masked in reprs, log lines and `holdfast config`."""

    value: str = field(repr=False)

    def __str__(self) -> str:
        return "********"


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteTargetConfig:
    """The address and credentials of a remote S3 endpoint."""

    endpoint: str  # http(s)://host:port
    region: str
    access_key: str
    secret: Secret
    session_token: Secret | None = None  # only for temporary credentials


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenIdProviderConfig:
    """An OpenID Connect provider for console login. A user gets the first of `roles` that they may assume."""

    issuer: str  # http(s)://host/path
    client: str
    secret: Secret | None  # public clients have none
    roles: tuple[str, ...]
    scopes: tuple[str, ...] = ()  # empty: the defaults of node.services.identity.openid_login


@dataclass(frozen=True, slots=True, kw_only=True)
class Option:
    """The definition of one setting. `parse` raises ValueError or ConfigError for an invalid value."""

    name: str
    parse: Callable[[str], Any]
    help: str
    default: str | None = None
    if_unset: str = ""  # for the manual, where no fixed value describes the default
    secret: bool = False
    from_file: bool = False  # NAME_FILE may name a file that contains the value

    @property
    def env_variable(self) -> str:
        return PREFIX + self.name.upper()


def parse_listen_address(text: str) -> Address:
    """Parses 'host:port', or ':port' for all IPv4 addresses. IPv6 hosts are in brackets."""
    match = re.fullmatch(r"(?:\[([0-9a-fA-F:.]+)\]|([^:\[\]\s]*)):(\d{1,5})", text)
    if match is None or not 0 < int(match[3]) < 65536:
        raise ValueError(f"{text!r} is not a listen address; use host:port, such as 0.0.0.0:9000")
    return (match[1] or match[2] or "0.0.0.0", int(match[3]))


def parse_http_listen_address(text: str) -> Address:
    """Like `parse_listen_address`, but ':port' includes IPv6."""
    host, port = parse_listen_address(text)
    return (ALL_ADDRESSES if text.startswith(":") else host, port)


def build_local_url(address: Address, *, tls: bool) -> str:
    """Returns the URL at which this machine reaches a listen address."""
    host, port = address
    return f"{'https' if tls else 'http'}://{format_host_port(LOOPBACK_BY_WILDCARD.get(host, host), port)}"


def _parse_memory_limit(text: str) -> int:
    size = parse_binary_size(text)
    if size < MIN_MEMORY_BYTES:
        raise ValueError(
            f"{text!r} is too small; a node needs at least {MIN_MEMORY_BYTES // MIB}MiB"
        )
    return size


def _parse_root_user(text: str) -> str:
    if len(text) < MIN_USER_CHARACTERS:
        raise ValueError(f"the root user needs at least {MIN_USER_CHARACTERS} characters")
    if not re.fullmatch(r"[A-Za-z0-9._@+!#$%^&*~/-]{1,128}", text):
        raise ValueError(
            "the root user may contain only letters, digits and . _ @ + - ! # $ % ^ & * ~ / (at most 128 characters)"
        )
    return text


def _make_secret_parser(min_length: int, description: str) -> Callable[[str], Secret]:
    def parse(text: str) -> Secret:
        if len(text) < min_length:
            raise ValueError(
                f"{description} needs at least {min_length} characters; it has {len(text)}"
            )
        return Secret(text)

    return parse


def _parse_parity(text: str) -> int:
    if not re.fullmatch(r"\d{1,2}", text):
        raise ValueError(f"{text!r} is not a number of parity shards, such as 4")
    return int(text)


def _parse_identity_version(text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise ValueError("use the number that the node logged")
    return int(text)


def _parse_pool_number(text: str) -> int:
    if not (text.isascii() and text.isdigit() and int(text)):
        raise ValueError("use a number from 1")
    return int(text)


def _parse_feature_level(text: str) -> int:
    if not text.isdecimal() or not OLDEST <= int(text) <= NEWEST:
        raise ValueError(f"{text!r} is not a supported feature level; use {OLDEST} to {NEWEST}")
    return int(text)


def _make_choice_parser(*choices: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text.lower() not in choices:
            raise ValueError(f"{text!r} is not one of {', '.join(choices)}")
        return text.lower()

    return parse


def _parse_delay(text: str) -> float:
    if text.lower() == "off":
        return math.inf
    if not (match := re.fullmatch(r"([1-9]\d{0,5}) ?([smhd])", text.lower())):
        raise ValueError(f"{text!r} is not a delay; write 90s, 30m, 12h, 7d or off")
    return float(match[1]) * {"s": 1, "m": 60, "h": 3600, "d": 86_400}[match[2]]


def _parse_lifecycle_day_seconds(text: str) -> float:
    if not re.fullmatch(r"\d{1,6}", text) or not 0 < int(text) <= 86_400:
        raise ValueError(f"{text!r} is not a day length; use 1 to 86400 seconds")
    return float(text)


def _parse_region(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}", text):
        raise ValueError(f"{text!r} is not a region name; use letters, digits, - and _")
    return text


def is_domain_name(text: str) -> bool:
    label = r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?"  # the names of containers can have underscores
    return len(text) <= 253 and bool(re.fullmatch(rf"{label}(\.{label})*", text.lower()))


def _parse_domain(text: str) -> str:
    if not is_domain_name(text):
        raise ValueError(f"{text!r} is not a domain name, such as s3.example.com")
    return text.lower()


def _parse_domains(text: str) -> tuple[str, ...]:
    domains = tuple(map(_parse_domain, text.replace(",", " ").split()))
    for inner, outer in itertools.permutations(domains, 2):
        if inner.endswith(f".{outer}"):
            raise ValueError(f"{inner} would also be a bucket of {outer}; remove one of them")
    return domains


def _parse_endpoint(text: str) -> str:
    if not re.fullmatch(r"https?://[^/\s?#]+/?", text):
        raise ValueError(f"{text!r} is not an endpoint URL; use http://host:port")
    return text.rstrip("/")


def _split_named_urls(text: str) -> list[str]:
    """Splits a list of NAME=URL. A comma would become part of a path or a secret, and send it to the wrong host."""
    if re.search(r"[,;]\s*[A-Za-z0-9_-]{1,80}=https?://", text):
        raise ValueError("separate the entries with spaces, not with commas or semicolons")
    return text.split()


def _parse_webhooks(text: str) -> dict[str, Secret]:
    found = {}
    for item in _split_named_urls(text):
        match = re.fullmatch(r"([A-Za-z0-9_-]{1,80})=(https?://[^/\s?#]+(?:[/?]\S*)?)", item)
        if match is None:
            raise ValueError("use NAME=https://host/path for each webhook, separated by spaces")
        if match[1] in found:
            raise ValueError(f"the webhook {match[1]} is listed twice")
        found[match[1]] = Secret(match[2])
    return found


def _parse_webhook_tokens(text: str) -> dict[str, Secret]:
    found = {}
    for item in text.split():
        name, _, encoded = item.partition("=")
        if not name or not re.fullmatch(r"[ -~]+", unquote(encoded)):
            raise ValueError(
                "use NAME=TOKEN for each webhook, separated by spaces; a token has printable ASCII "
                "characters, with %20 for a space"
            )
        found[name] = Secret(unquote(encoded))
    return found


def _parse_alert_urls(text: str) -> tuple[Secret, ...]:
    """Checks only the form of the list, because loading Apprise would slow down every start."""
    urls = text.split()
    if re.search(r"[,;]\s*[A-Za-z0-9]+://", text):
        raise ValueError("separate the URLs with spaces, not with commas or semicolons")
    if len(urls) > MAX_ALERT_URLS:
        raise ValueError(f"at most {MAX_ALERT_URLS} URLs are allowed")
    for number, url in enumerate(urls, 1):
        if not url.isprintable() or not re.fullmatch(r"[A-Za-z0-9]{1,32}://\S*", url):
            raise ValueError(
                f"entry {number} is not an Apprise URL, such as jsons://host/path; write a space as %20"
            )
    return tuple(map(Secret, dict.fromkeys(urls)))


def _parse_cors_origins(text: str) -> tuple[str, ...]:
    return tuple(filter(None, re.split(r"[\s,]+", text)))


def _parse_remote_targets(text: str) -> dict[str, RemoteTargetConfig]:
    """Parses remote targets. A secret may contain anything but white space, so the host starts after the last @."""
    found = {}
    for item in _split_named_urls(text):
        match = re.fullmatch(
            r"([A-Za-z0-9_-]{1,80})=(https?://)([^\s:]+):(\S+)@([^\s@/?#]+)/?(?:\?([^\s@]+))?",
            item,
        )
        if match is None:
            raise ValueError(
                "use NAME=https://ACCESSKEY:SECRET@host:port for each replication target, "
                "separated by spaces; append ?region=REGION unless the region is us-east-1"
            )
        name, scheme, access_key, secret, host, query = match.groups()
        region, token = _parse_remote_target_url_query(name, query)
        if name in found:
            raise ValueError(f"the replication target {name} is listed twice")
        found[name] = RemoteTargetConfig(
            endpoint=scheme + host,
            region=region,
            access_key=access_key,
            secret=Secret(secret),
            session_token=token,
        )
    return found


def _parse_remote_target_url_query(name: str, query: str | None) -> tuple[str, Secret | None]:
    """Returns the region and the session token. The error never quotes the query, which may hold the token."""
    found: dict[str, str] = {}
    for pair in query.split("&") if query else ():
        key, _, value = pair.partition("=")
        pattern = {"region": r"[A-Za-z0-9_-]+", "session_token": r"[!-~]+"}.get(key)
        if pattern is None or key in found or not re.fullmatch(pattern, unquote(value)):
            raise ValueError(
                f"the replication target {name} accepts ?region=REGION&session_token=TOKEN after its host, "
                "each at most once; a region has letters, digits, hyphens and underscores"
            )
        found[key] = unquote(value)
    token = found.get("session_token")
    return found.get("region", "us-east-1"), Secret(token) if token else None


def _parse_vault_url(text: str) -> str:
    if not re.fullmatch(r"https?://[^/\s?#@]+/v1/[^\s?#]+", text):
        raise ValueError(
            f"{text!r} is not a transit engine URL, such as https://vault.example.com:8200/v1/transit"
        )
    return text


def _parse_audit_destination(text: str) -> Secret:
    if not re.fullmatch(r"/\S*[^/\s]|syslog://[^/\s?#@]+|https?://[^/\s?#]+(?:[/?]\S*)?", text):
        raise ValueError(
            "the audit log destination must be a file (/var/log/holdfast/audit.jsonl), "
            "syslog://host:port or https://host/path"
        )
    return Secret(text)


def _parse_path(text: str) -> str:
    if not text.startswith("/"):
        raise ValueError(f"{text!r} is not an absolute path")
    return text


def _parse_storage_classes(text: str) -> dict[str, str]:
    found = {}
    for item in text.split():
        match = re.fullmatch(
            r"([A-Z][A-Z0-9_]{0,49})=([A-Za-z0-9_-]{1,80}/[a-z0-9][a-z0-9.-]{1,61}[a-z0-9])", item
        )
        if match is None or match[1] == "STANDARD":
            raise ValueError(
                "use NAME=TARGET/BUCKET for each storage class, separated by spaces; NAME "
                "must be in upper case and cannot be STANDARD"
            )
        if match[1] in found:
            raise ValueError(f"the storage class {match[1]} is listed twice")
        found[match[1]] = match[2]
    return found


def _parse_openid_providers(text: str) -> dict[str, OpenIdProviderConfig]:
    """Parses OpenID Connect logins. The client ID and the secret may be percent-encoded."""
    found = {}
    for item in _split_named_urls(text):
        match = re.fullmatch(
            r"([A-Za-z0-9_-]{1,80})=(https?://)([^\s:@/]+)(?::(\S+))?@([^\s@?#]+)\?role=([\w+=.@,-]+)"
            r"(?:&scope=([\w+=.,:/%~-]+))?",
            item,
        )
        if match is None:
            raise ValueError(
                "use NAME=https://CLIENT:SECRET@issuer/path?role=ROLE for each login, "
                "separated by spaces; omit :SECRET for a public client, separate roles with "
                "commas, and optionally append &scope=SCOPE,SCOPE"
            )
        name, scheme, client, secret, place, roles, scopes = match.groups()
        if name in found:
            raise ValueError(f"the login {name} is listed twice")
        found[name] = OpenIdProviderConfig(
            issuer=scheme + place.rstrip("/"),
            client=unquote(client),
            secret=Secret(unquote(secret)) if secret else None,
            roles=tuple(filter(None, roles.split(","))),
            scopes=tuple(unquote(scope) for scope in (scopes or "").split(",") if scope),
        )
    return found


def _parse_adopted_cluster(text: str) -> tuple[bytes, Secret]:
    match = re.fullmatch(r"([0-9a-f]{32}):(.+)", text)
    if match is None:
        raise ValueError("use ID:SECRET, with the cluster id that `holdfast status` shows")
    return bytes.fromhex(match[1]), Secret(match[2])


def _parse_trusted_proxies(text: str) -> tuple[str, ...]:
    return tuple(
        str(ipaddress.ip_network(part)) for part in re.split(r"[\s,]+", text.strip()) if part
    )


_password = _make_secret_parser(MIN_PASSWORD_CHARACTERS, "the root password")
_cluster_secret = _make_secret_parser(MIN_CLUSTER_SECRET_CHARACTERS, "a cluster secret")
# The previous secret may be the root password, which is used when no cluster secret is set.
_previous_secret = _make_secret_parser(MIN_PASSWORD_CHARACTERS, "the previous cluster secret")

OPTIONS: tuple[Option, ...] = (
    Option(name="volumes", parse=parse_volumes, if_unset="required",
           help="drives of all nodes, such as node{1...4}:9002/data/disk{1...4}"),
    Option(name="node", parse=str.lower, help="this node's host:port, as in the volume list if that names hosts",
           if_unset="required if the list has several nodes"),
    Option(name="root_user", parse=_parse_root_user, help="access key of the root user", from_file=True,
           if_unset="required"),
    Option(name="root_password", parse=_password, help="secret key of the root user", secret=True, from_file=True,
           if_unset="required"),
    Option(name="cluster_secret", parse=_cluster_secret, secret=True, from_file=True,
           help="authenticates nodes to each other and encrypts identities",
           if_unset="generated by a new single node, else the root password"),
    Option(name="cluster_secret_previous", parse=_previous_secret,
           help="previous cluster secret, during a rotation", secret=True, from_file=True),
    Option(name="join", parse=Secret, secret=True, from_file=True,
           help="token from `holdfast node invite`; ignored once the node has joined"),
    Option(name="join_pool", parse=_parse_pool_number,
           help="joins without a token: the pool of `HOLDFAST_VOLUMES`, counted from 1, that this node extends. "
                "List the node itself last, after a `+`"),
    Option(name="adopted_cluster", parse=_parse_adopted_cluster, secret=True, from_file=True,
           help="ID:SECRET of a node or cluster that this one replaces, whose temporary credentials then stay valid"),
    Option(name="discard_identity_version", parse=_parse_identity_version,
           help="corrupt version of the identities that an older copy may replace; the node's log names it"),
    Option(name="s3_listen", parse=parse_http_listen_address,
           help="listen address of the S3 API; `:9000` means IPv4 and IPv6", default="0.0.0.0:9000"),
    Option(name="console_listen", parse=parse_http_listen_address, help="listen address of the console",
           default="0.0.0.0:9001"),
    Option(name="peer_listen", parse=parse_listen_address,
           help="listen address for peers", if_unset="this node's port in the volume list"),
    Option(name="peer_transport", parse=_make_choice_parser("auto", "grpc"), default="auto",
           help="auto prefers the data ports; grpc sends all of this node's peer traffic over gRPC"),
    Option(name="data_ports", parse=parse_data_ports, default="auto",
           help="ports for commits, reads and shards from peers: auto, off or a range such as 9003-9035"),
    Option(name="tls_certificate", parse=str,
           help="PEM file with this node's certificate; enables TLS for S3 and the console"),
    Option(name="tls_key", parse=str, help="PEM file with the certificate's private key"),
    Option(name="tls_ca", parse=str,
           help="PEM file with the CA that signed all node certificates; enables mutual TLS between nodes"),
    Option(name="parity", parse=_parse_parity, help="parity shards per stripe",
           if_unset="enough for reads to survive the loss of two nodes or a site, but at most half of a stripe"),
    Option(name="durability", parse=_make_choice_parser("strict", "relaxed"), if_unset="`strict`",
           help="strict or relaxed; relaxed skips fsync and is only for benchmarks"),
    Option(name="region", parse=_parse_region, default="us-east-1",
           if_unset="accepts any region, and reports `us-east-1`",
           help="region that clients must sign requests for; any value, even `us-east-1`, refuses other regions"),
    Option(name="compatibility", parse=_make_choice_parser("aws", "minio"), default="aws",
           help="aws or minio: whose behaviour applies where the two differ"),
    Option(name="cors_origins", parse=_parse_cors_origins, default="*",
           help="with minio compatibility: the origins that may use buckets without CORS rules; * is a wildcard"),
    Option(name="bucket_metrics", parse=_make_choice_parser("token", "public"), default="token",
           help="token or public: whether the metrics that name buckets need a bearer token"),
    Option(name="domain", parse=_parse_domains,
           help="domains for virtual-hosted-style bucket addresses, separated by commas"),
    Option(name="website_domain", parse=_parse_domain,
           help="domain for static website hosting, which is disabled if not set"),
    Option(name="s3_url", parse=_parse_endpoint,
           help="S3 URL that browsers use for console uploads and links",
           if_unset="the console's host and the S3 port"),
    Option(name="console_url", parse=parse_console_url,
           help="URL at which a proxy publishes the console, such as https://example.com/ui",
           if_unset="the root of the host that the browser requests"),
    Option(name="endpoint", parse=_parse_endpoint, help="S3 endpoint that CLI commands connect to",
           if_unset="the URL in `HOLDFAST_URL_FILE`, or `http://127.0.0.1:9000`"),
    Option(name="memory_limit", parse=_parse_memory_limit,
           help="memory for a node and its drive processes, which determines the request limits",
           if_unset="512 MiB per worker, up to a quarter of the available memory but at least 512 MiB, "
           "plus 32 MiB per drive after the fourth"),
    Option(name="workers", parse=parse_worker_count,
           help="processes that serve clients and peers",
           if_unset="under load, one per core (with over two cores), and at most one per 512 MiB of the memory limit"),
    Option(name="drive_reserve", parse=parse_reserve,
           help="space kept free on each drive for deletes and repair, as a percentage (2%) or a size (10GiB)",
           if_unset="1 % of the drive or 1 GiB, whichever is larger, but 5 % on a drive under 20 GiB"),
    Option(name="direct_io", parse=_make_choice_parser("on", "off"), default="on",
           help="on: writes of large objects bypass the page cache on ext4 and XFS"),
    Option(name="log_level", parse=_make_choice_parser("debug", "info", "warning", "error"), default="info",
           help="debug, info, warning or error"),
    Option(name="log_format", parse=_make_choice_parser("auto", "json", "text"), default="auto",
           help="json or text; auto is text on a terminal, and json otherwise"),
    Option(name="url_file", parse=_parse_path,
           help="file in which a node records its URLs, for `holdfast` commands on its machine; the image sets it"),
    Option(name="feature_level", parse=_parse_feature_level, default=str(NEWEST),
           help="set to an older version's level to keep a downgrade to that version possible"),
    Option(name="drive_failure_delay", parse=_parse_delay, default="1h",
           help="how long a drive may fail before its data is rebuilt on other drives, or off"),
    Option(name="node_failure_delay", parse=_parse_delay, default="1d",
           help="how long a node may be offline before its data is rebuilt on other nodes, or off"),
    Option(name="lifecycle_day_s", parse=_parse_lifecycle_day_seconds, default="86400",
           help="length of a day in seconds for lifecycle rules and inventories; change it only in tests"),
    Option(name="guard", parse=_make_choice_parser("on", "off"), default="on",
           help="off: disables circuit breakers, timeouts and retries; only for measuring their overhead"),
    Option(name="alert_urls", parse=_parse_alert_urls, secret=True, from_file=True,
           help="Apprise URLs that receive alerts by e-mail, chat or webhook, separated by spaces"),
    Option(name="webhooks", parse=_parse_webhooks, secret=True, from_file=True,
           help="destinations for event notifications, such as audit=https://user:password@host/path"),
    Option(name="webhook_tokens", parse=_parse_webhook_tokens, secret=True, from_file=True,
           help="bearer tokens of webhooks, such as audit=TOKEN"),
    Option(name="replication_targets", parse=_parse_remote_targets, secret=True, from_file=True,
           help="remote S3 targets for replication, cold storage and migration, such as "
           "backup=https://ACCESSKEY:SECRET@host:port"),
    Option(name="minio_etags", parse=_make_choice_parser("md5", "random"), default="md5",
           help="random, or --no-compat: a takeover accepts data that does not match its ETag"),
    Option(name="minio_changes", parse=_make_choice_parser("refuse", "merge"), default="refuse",
           help="merge: start although MinIO has run on its folders during a takeover, and copy its changes"),
    Option(name="storage_classes", parse=_parse_storage_classes, default="",
           help="buckets at remote targets that lifecycle rules can transition objects to, such as "
           "COLD=backup/archive"),
    Option(name="vault", parse=_parse_vault_url,
           help="Vault transit engine that holds the master keys vault/NAME, such as "
           "https://vault.example.com:8200/v1/transit"),
    Option(name="vault_token_file", parse=_parse_path, help="file with the Vault token; read again for each request"),
    Option(name="audit", parse=_parse_audit_destination, secret=True, from_file=True,
           help="destination of the audit log: /var/log/holdfast/audit.jsonl, syslog://host:601 or "
           "https://user:password@host/path"),
    Option(name="audit_outbox", parse=_parse_path,
           help="directory for audit records that are queued for syslog or the webhook"),
    Option(name="audit_when_full", parse=_make_choice_parser("drop", "refuse"), default="drop",
           help="when the audit queue is full: drop serves requests without a record, refuse rejects them with 503"),
    Option(name="openid_logins", parse=_parse_openid_providers, secret=True, from_file=True,
           help="OpenID Connect providers for console login, such as "
           "work=https://CLIENT:SECRET@id.example.com?role=staff"),
    Option(name="openid_providers", parse=parse_sign_on_providers, secret=True, from_file=True,
           help="OpenID Connect providers whose users get policies without a role, as JSON"),
    Option(name="openid_max_age", parse=_parse_delay, default="30d",
           help="how long sessions and access keys of those users work after a sign-in, or off"),
    Option(name="trusted_proxies", parse=_parse_trusted_proxies, default="",
           help="networks whose X-Forwarded-* headers are trusted"),
)  # fmt: skip
BY_NAME = {option.name: option for option in OPTIONS}
VARIABLES = frozenset(
    [f"{PREFIX}CONFIG"]
    + [option.env_variable for option in OPTIONS]
    + [f"{option.env_variable}_FILE" for option in OPTIONS if option.from_file]
)
