"""The settings one by one: name, parser, default, and what each is for."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from node.config.drive_reserve import parse_reserve
from node.config.feature_levels import NEWEST, OLDEST
from node.config.sizes import parse_size
from node.config.volumes import parse_volumes
from node.config.workers import parse_workers
from node.limits import MIB, MIN_MEMORY_BYTES, MIN_PASSWORD_CHARACTERS

MIN_USER_CHARACTERS = 3
MIN_CLUSTER_SECRET_CHARACTERS = 16
PREFIX = "HOLDFAST_"

Address = tuple[str, int]


@dataclass(frozen=True, slots=True)
class Secret:
    """A value that never shows in a repr, a log line or `holdfast config`."""

    value: str = field(repr=False)

    def __str__(self) -> str:
        return "********"


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteTargetConfig:
    """Another S3 endpoint that buckets are replicated to."""

    endpoint: str  # http(s)://host:port
    region: str
    access_key: str
    secret: Secret
    session_token: Secret | None = None  # of temporary credentials


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenIdLogin:
    """An OpenID Connect issuer by which browsers log in to the console. The first of `roles` that lets somebody in
    is what he may."""

    issuer: str  # http(s)://host/path
    client: str
    secret: Secret | None  # public clients have none
    roles: tuple[str, ...]
    scopes: tuple[str, ...] = ()  # empty: the defaults of node.identity.openid_login


@dataclass(frozen=True, slots=True, kw_only=True)
class Option:
    """One setting. `parse` raises ValueError or ConfigError with what is wrong."""

    name: str
    parse: Callable[[str], Any]
    help: str
    default: str | None = None
    secret: bool = False
    from_file: bool = False  # NAME_FILE names a file that holds the value

    @property
    def variable(self) -> str:
        return PREFIX + self.name.upper()


# ---- parsers ---------------------------------------------------------------------------------------
def parse_listen(text: str) -> Address:
    """'host:port', ':port' for every address; IPv6 in brackets."""
    match = re.fullmatch(r"(?:\[([0-9a-fA-F:.]+)\]|([^:\[\]\s]*)):(\d{1,5})", text)
    if match is None or not 0 < int(match[3]) < 65536:
        raise ValueError(f"{text!r} is no listen address; write host:port, as in 0.0.0.0:9000")
    return (match[1] or match[2] or "0.0.0.0", int(match[3]))


def _parse_memory(text: str) -> int:
    size = parse_size(text)
    if size < MIN_MEMORY_BYTES:
        raise ValueError(
            f"{text!r} is too little; give a node at least {MIN_MEMORY_BYTES // MIB}MiB"
        )
    return size


def _parse_user(text: str) -> str:
    if len(text) < MIN_USER_CHARACTERS:
        raise ValueError(f"the root user needs at least {MIN_USER_CHARACTERS} characters")
    if not re.fullmatch(r"[A-Za-z0-9._@+-]{1,128}", text):
        raise ValueError("the root user may have letters, digits and . _ @ + - (128 at the most)")
    return text


def _secret_of(minimum: int, what: str) -> Callable[[str], Secret]:
    def parse(text: str) -> Secret:
        if len(text) < minimum:
            raise ValueError(f"{what} needs at least {minimum} characters; it has {len(text)}")
        return Secret(text)

    return parse


def _parse_parity(text: str) -> int:
    if not re.fullmatch(r"\d{1,2}", text):
        raise ValueError(f"{text!r} is no number of parity shards, as in 4")
    return int(text)


def _parse_level(text: str) -> int:
    if not text.isdecimal() or not OLDEST <= int(text) <= NEWEST:
        raise ValueError(
            f"{text!r} is no feature level of this program; it has {OLDEST} to {NEWEST}"
        )
    return int(text)


def _one_of(*choices: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text.lower() not in choices:
            raise ValueError(f"{text!r} is none of {', '.join(choices)}")
        return text.lower()

    return parse


def _parse_day(text: str) -> float:
    if not re.fullmatch(r"\d{1,6}", text) or not 0 < int(text) <= 86_400:
        raise ValueError(f"{text!r} is no length of a day in seconds; it is 86400 but in tests")
    return float(text)


def _parse_region(text: str) -> str:
    if not re.fullmatch(r"[a-z0-9][a-z0-9-]{0,62}", text):
        raise ValueError(f"{text!r} is no region name; use lower-case letters, digits and -")
    return text


def _parse_domain(text: str) -> str:
    label = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
    if not re.fullmatch(rf"{label}(\.{label})*", text.lower()) or len(text) > 253:
        raise ValueError(f"{text!r} is no domain name, as in s3.example.com")
    return text.lower()


def _parse_endpoint(text: str) -> str:
    if not re.fullmatch(r"https?://[^/\s?#]+/?", text):
        raise ValueError(f"{text!r} is no endpoint; write http://host:port")
    return text.rstrip("/")


def _named_urls(text: str) -> list[str]:
    """Splits a list of NAME=URL. A comma would become part of a path or a secret, and send it to the wrong host."""
    if re.search(r"[,;]\s*[A-Za-z0-9_-]{1,80}=https?://", text):
        raise ValueError("separate the entries with spaces, not with commas or semicolons")
    return text.split()


def _parse_webhooks(text: str) -> dict[str, Secret]:
    found = {}
    for item in _named_urls(text):
        match = re.fullmatch(r"([A-Za-z0-9_-]{1,80})=(https?://[^/\s?#]+(?:[/?]\S*)?)", item)
        if match is None:
            raise ValueError(
                "a webhook is written NAME=https://host/path, several with spaces between"
            )
        if match[1] in found:
            raise ValueError(f"the webhook {match[1]} is there twice")
        found[match[1]] = Secret(match[2])
    return found


def _parse_remotes(text: str) -> dict[str, RemoteTargetConfig]:
    """A secret may have any character but white space: the host begins behind the last @."""
    found = {}
    for item in _named_urls(text):
        match = re.fullmatch(
            r"([A-Za-z0-9_-]{1,80})=(https?://)([^\s:@/]+):(\S+)@([^\s@/?#]+)/?(?:\?([^\s@]+))?",
            item,
        )
        if match is None:
            raise ValueError(
                "a replication target is written NAME=https://ACCESSKEY:SECRET@host:port, with ?region=REGION "
                "behind it where that is not us-east-1; several with spaces between"
            )
        name, scheme, access_key, secret, host, query = match.groups()
        region, token = _parse_remote_query(name, query)
        if name in found:
            raise ValueError(f"the replication target {name} is there twice")
        found[name] = RemoteTargetConfig(
            endpoint=scheme + host,
            region=region,
            access_key=access_key,
            secret=Secret(secret),
            session_token=token,
        )
    return found


def _parse_remote_query(name: str, query: str | None) -> tuple[str, Secret | None]:
    """Returns the region and the session token. The error never quotes the query, which may hold the token."""
    found: dict[str, str] = {}
    for pair in query.split("&") if query else ():
        key, _, value = pair.partition("=")
        pattern = {"region": r"[a-z0-9-]+", "session_token": r"[!-~]+"}.get(key)
        if pattern is None or key in found or not re.fullmatch(pattern, unquote(value)):
            raise ValueError(
                f"the replication target {name} accepts ?region=REGION&session_token=TOKEN after its host, "
                "each at most once; a region has lower-case letters, digits and hyphens"
            )
        found[key] = unquote(value)
    token = found.get("session_token")
    return found.get("region", "us-east-1"), Secret(token) if token else None


def _parse_vault(text: str) -> str:
    if not re.fullmatch(r"https?://[^/\s?#@]+/v1/[^\s?#]+", text):
        raise ValueError(
            f"{text!r} is no transit engine, as in https://vault.example.com:8200/v1/transit"
        )
    return text


def _parse_audit(text: str) -> Secret:
    if not re.fullmatch(r"/\S*[^/\s]|syslog://[^/\s?#@]+|https?://[^/\s?#]+(?:[/?]\S*)?", text):
        raise ValueError(
            "an audit log goes to a file (/var/log/holdfast/audit.jsonl), to syslog://host:port or to "
            "https://host/path"
        )
    return Secret(text)


def _parse_path(text: str) -> str:
    if not text.startswith("/"):
        raise ValueError(f"{text!r} is no absolute path")
    return text


def _parse_classes(text: str) -> dict[str, str]:
    found = {}
    for item in text.split():
        match = re.fullmatch(
            r"([A-Z][A-Z0-9_]{0,49})=([A-Za-z0-9_-]{1,80}/[a-z0-9][a-z0-9.-]{1,61}[a-z0-9])", item
        )
        if match is None or match[1] == "STANDARD":
            raise ValueError(
                "a storage class is written NAME=TARGET/BUCKET, its name in capitals and not STANDARD; several with "
                "spaces between"
            )
        if match[1] in found:
            raise ValueError(f"the storage class {match[1]} is there twice")
        found[match[1]] = match[2]
    return found


def _parse_logins(text: str) -> dict[str, OpenIdLogin]:
    """Client and secret may be percent-encoded, as in any URL."""
    found = {}
    for item in _named_urls(text):
        match = re.fullmatch(
            r"([A-Za-z0-9_-]{1,80})=(https?://)([^\s:@/]+)(?::(\S+))?@([^\s@?#]+)\?role=([\w+=.@,-]+)"
            r"(?:&scope=([\w+=.,:/%~-]+))?",
            item,
        )
        if match is None:
            raise ValueError(
                "a login is written NAME=https://CLIENT:SECRET@issuer/path?role=ROLE, without :SECRET for a public "
                "client; several roles with commas, several logins with spaces between; &scope=SCOPE,SCOPE may follow"
            )
        name, scheme, client, secret, place, roles, scopes = match.groups()
        if name in found:
            raise ValueError(f"the login {name} is there twice")
        found[name] = OpenIdLogin(
            issuer=scheme + place.rstrip("/"),
            client=unquote(client),
            secret=Secret(unquote(secret)) if secret else None,
            roles=tuple(filter(None, roles.split(","))),
            scopes=tuple(unquote(scope) for scope in (scopes or "").split(",") if scope),
        )
    return found


def _parse_proxies(text: str) -> tuple[str, ...]:
    return tuple(
        str(ipaddress.ip_network(part)) for part in re.split(r"[\s,]+", text.strip()) if part
    )


_password = _secret_of(MIN_PASSWORD_CHARACTERS, "the root password")
_cluster_secret = _secret_of(MIN_CLUSTER_SECRET_CHARACTERS, "a cluster secret")
# It may have been the root password, which took the place of a cluster secret.
_previous_secret = _secret_of(MIN_PASSWORD_CHARACTERS, "the previous cluster secret")

OPTIONS: tuple[Option, ...] = (
    Option(name="volumes", parse=parse_volumes, help="drives of all nodes, node{1...4}:9002/data/disk{1...4}"),
    Option(name="node", parse=str.lower, help="which host:port of the volumes is this node"),
    Option(name="root_user", parse=_parse_user, help="name of the root access key", from_file=True),
    Option(name="root_password", parse=_password, help="its secret", secret=True, from_file=True),
    Option(name="cluster_secret", parse=_cluster_secret, help="authenticates nodes to each other and "
           "encrypts identities; derived from the root password when absent", secret=True, from_file=True),
    Option(name="cluster_secret_previous", parse=_previous_secret,
           help="the one before, while it is rotated", secret=True, from_file=True),
    Option(name="s3_listen", parse=parse_listen, help="address of the S3 API", default="0.0.0.0:9000"),
    Option(name="console_listen", parse=parse_listen, help="address of the console", default="0.0.0.0:9001"),
    Option(name="peer_listen", parse=parse_listen, help="address for peers; its port is that of the node"),
    Option(name="tls_certificate", parse=str, help="PEM file of this node's certificate: S3 and console speak TLS"),
    Option(name="tls_key", parse=str, help="PEM file of its key"),
    Option(name="tls_ca", parse=str, help="PEM file of who signed all nodes' certificates: peers speak TLS, too, "
           "and prove themselves by theirs"),
    Option(name="parity", parse=_parse_parity, help="parity shards of a stripe"),
    Option(name="durability", parse=_one_of("strict", "relaxed"), help="relaxed: no sync, for benchmarks only"),
    Option(name="region", parse=_parse_region, help="region that clients sign for", default="us-east-1"),
    Option(name="domain", parse=_parse_domain, help="domain for virtual-hosted buckets"),
    Option(name="website_domain", parse=_parse_domain, help="domain for buckets as web sites; none are served when "
           "absent"),
    Option(name="s3_url", parse=_parse_endpoint, help="where browsers reach S3, for uploads and links of the console; "
           "the console's own host and the S3 port when absent"),
    Option(name="endpoint", parse=_parse_endpoint, help="S3 endpoint that the commands talk to"),
    Option(name="memory_limit", parse=_parse_memory,
           help="what a node and its drive processes may use: permits for requests follow from it; when absent "
           "512 MiB for each worker, within a quarter of the memory that there is"),
    Option(name="workers", parse=parse_workers, help="processes that serve clients; as many as cores when absent, "
           "one where there are one or two, and no more than one for each 512 MiB of the memory limit"),
    Option(name="drive_reserve", parse=parse_reserve, help="what shards leave free on each drive, for deletes "
           "and repair: a share (2%) or a size (10GiB); 1 %, and 1 GiB at least, when absent"),
    Option(name="direct_io", parse=_one_of("on", "off"), default="on",
           help="on: large objects are written past the page cache, on ext4 and XFS"),
    Option(name="log_level", parse=_one_of("debug", "info", "warning", "error"), default="info",
           help="debug, info, warning or error"),
    Option(name="feature_level", parse=_parse_level, default=str(NEWEST),
           help="lower than the program's own while going back to an older one must stay possible"),
    Option(name="lifecycle_day_s", parse=_parse_day, default="86400",
           help="seconds of a day of lifecycle rules and inventories; anything but 86400 is for tests"),
    Option(name="guard", parse=_one_of("on", "off"), default="on",
           help="off: no breakers, bounds and retries, only to measure what they cost"),
    Option(name="webhooks", parse=_parse_webhooks, secret=True, from_file=True,
           help="where events of buckets may go, as in audit=https://user:password@host/path"),
    Option(name="replication_targets", parse=_parse_remotes, secret=True, from_file=True,
           help="S3 endpoints that buckets may replicate to, as in backup=https://ACCESSKEY:SECRET@host:port"),
    Option(name="storage_classes", parse=_parse_classes, default="",
           help="buckets at those endpoints that lifecycle rules may move objects to, as in COLD=backup/archive"),
    Option(name="vault", parse=_parse_vault, help="transit engine with master keys vault/NAME, as in "
           "https://vault.example.com:8200/v1/transit"),
    Option(name="vault_token_file", parse=_parse_path, help="file with the token for it, read again for each question"),
    Option(name="audit", parse=_parse_audit, secret=True, from_file=True, help="where a line for each request goes: "
           "/var/log/holdfast/audit.jsonl, syslog://host:601 or https://user:password@host/path"),
    Option(name="audit_outbox", parse=_parse_path, help="folder for lines that wait for syslog or the webhook"),
    Option(name="audit_when_full", parse=_one_of("drop", "refuse"), default="drop",
           help="drop: requests go on without a line; refuse: they are answered by 503"),
    Option(name="openid_logins", parse=_parse_logins, secret=True, from_file=True,
           help="issuers by which browsers log in to the console, as in "
           "work=https://CLIENT:SECRET@id.example.com?role=staff"),
    Option(name="trusted_proxies", parse=_parse_proxies, help="networks whose X-Forwarded-* counts", default=""),
)  # fmt: skip
BY_NAME = {option.name: option for option in OPTIONS}
VARIABLES = frozenset(
    [f"{PREFIX}CONFIG"]
    + [option.variable for option in OPTIONS]
    + [f"{option.variable}_FILE" for option in OPTIONS if option.from_file]
)
