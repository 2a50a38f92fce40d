"""Parses the text of settings. The parser of a secret setting quotes no part of the text in its errors."""

from __future__ import annotations

import ipaddress
import itertools
import math
import re
from collections.abc import Callable
from contextlib import suppress
from urllib.parse import unquote, urlsplit

from node.base.config.feature_levels import NEWEST, OLDEST
from node.base.config.options import OpenIdProviderConfig, RemoteTargetConfig, Secret
from node.base.config.redaction import PEM_START, strip_url_credentials
from node.base.config.sizes import parse_binary_size
from node.base.limits import (
    KIB,
    MIB,
    MIN_CLIENT_BYTES_PER_S,
    MIN_MEMORY_BYTES,
    MIN_PASSWORD_CHARACTERS,
)

MIN_USER_CHARACTERS = 3
MIN_CLUSTER_SECRET_CHARACTERS = 16
MAX_ALERT_URLS = 8  # each delivery is a process
# A Holdfast target ends slower uploads, and a large one shares the limit with small ones.
MIN_TARGET_BANDWIDTH = 2 * MIN_CLIENT_BYTES_PER_S
MAX_TARGET_CONCURRENCY = 1024
_TARGET_PARAMETERS = {
    "region": r"[A-Za-z0-9_-]+",
    "session_token": r"[!-~]+",
    "bandwidth": r".*",
    "concurrency": r".*",
}


def parse_memory_limit(text: str) -> int:
    size = parse_binary_size(text)
    if size < MIN_MEMORY_BYTES:
        raise ValueError(
            f"{text!r} is too small; a node needs at least {MIN_MEMORY_BYTES // MIB}MiB"
        )
    return size


def parse_root_user(text: str) -> str:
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


def parse_parity(text: str) -> int:
    if not re.fullmatch(r"\d{1,2}", text):
        raise ValueError(f"{text!r} is not a number of parity shards, such as 4")
    return int(text)


def parse_identity_version(text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise ValueError("use the number that the node logged")
    return int(text)


def parse_pool_number(text: str) -> int:
    if not (text.isascii() and text.isdigit() and int(text)):
        raise ValueError("use a number from 1")
    return int(text)


def parse_feature_level(text: str) -> int:
    if not text.isdecimal() or not OLDEST <= int(text) <= NEWEST:
        raise ValueError(f"{text!r} is not a supported feature level; use {OLDEST} to {NEWEST}")
    return int(text)


def make_choice_parser[Choice: str](*choices: Choice) -> Callable[[str], Choice]:
    def parse(text: str) -> Choice:
        for choice in choices:
            if choice == text.lower():
                return choice
        raise ValueError(f"{text!r} is not one of {', '.join(choices)}")

    return parse


def make_switch_parser(**values: bool) -> Callable[[str], bool]:
    choose = make_choice_parser(*values)
    return lambda text: values[choose(text)]


def parse_delay(text: str) -> float:
    if text.lower() == "off":
        return math.inf
    if not (match := re.fullmatch(r"([1-9]\d{0,5}) ?([smhd])", text.lower())):
        raise ValueError(f"{text!r} is not a delay; write 90s, 30m, 12h, 7d or off")
    return float(match[1]) * {"s": 1, "m": 60, "h": 3600, "d": 86_400}[match[2]]


def parse_interval(text: str) -> float:
    with suppress(ValueError):
        if math.isfinite(seconds := parse_delay(text)):
            return seconds
    raise ValueError(f"{text!r} is not an interval; write 90s, 30m, 12h or 7d")


def parse_lifecycle_day_seconds(text: str) -> float:
    if not re.fullmatch(r"\d{1,6}", text) or not 0 < int(text) <= 86_400:
        raise ValueError(f"{text!r} is not a day length; use 1 to 86400 seconds")
    return float(text)


def parse_region(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}", text):
        raise ValueError(f"{text!r} is not a region name; use letters, digits, - and _")
    return text


def is_domain_name(text: str) -> bool:
    label = r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?"  # the names of containers can have underscores
    return len(text) <= 253 and bool(re.fullmatch(rf"{label}(\.{label})*", text.lower()))


def parse_domain(text: str) -> str:
    if not is_domain_name(text):
        raise ValueError(f"{text!r} is not a domain name, such as s3.example.com")
    return text.lower()


def parse_domains(text: str) -> tuple[str, ...]:
    domains = tuple(map(parse_domain, text.replace(",", " ").split()))
    for inner, outer in itertools.permutations(domains, 2):
        if inner.endswith(f".{outer}"):
            raise ValueError(f"{inner} would also be a bucket of {outer}; remove one of them")
    return domains


def parse_endpoint(text: str) -> str:
    if not re.fullmatch(r"https?://[^/\s?#]+/?", text):
        raise ValueError(
            f"{strip_url_credentials(text)!r} is not an endpoint URL; use http://host:port"
        )
    return text.rstrip("/")


def _split_named_urls(text: str) -> list[str]:
    """Splits a list of NAME=URL. A comma would become part of a path or a secret, and send it to the wrong host."""
    if re.search(r"[,;]\s*[A-Za-z0-9_-]{1,80}=https?://", text):
        raise ValueError("separate the entries with spaces, not with commas or semicolons")
    return text.split()


def parse_webhooks(text: str) -> dict[str, Secret]:
    found = {}
    for number, item in enumerate(_split_named_urls(text), 1):
        match = re.fullmatch(r"([A-Za-z0-9_-]{1,80})=(https?://[^/\s?#]+(?:[/?]\S*)?)", item)
        if match is None:
            raise ValueError("use NAME=https://host/path for each webhook, separated by spaces")
        if match[1] in found:
            raise ValueError(f"entry {number} repeats the name of another webhook")
        found[match[1]] = Secret(match[2])
    return found


def parse_webhook_tokens(text: str) -> dict[str, Secret]:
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


def parse_event_queue_limit(text: str) -> int:
    if not (re.fullmatch(r"[0-9]{3,9}", text) and 100 <= int(text) <= 100_000_000):
        raise ValueError("use a number of events from 100 to 100000000, without separators")
    return int(text)


def parse_names(text: str) -> tuple[str, ...]:
    return tuple(text.replace(",", " ").split())


def parse_default_buckets(text: str) -> tuple[tuple[str, str], ...]:
    """Returns names and permissions. They are checked later, because a mistake must not keep a store from starting."""
    entries = (entry.partition(":") for entry in re.findall(r"[^\s,;]+", text))
    return tuple((name, permission.lower() or "private") for name, _, permission in entries)


def parse_alert_urls(text: str) -> tuple[Secret, ...]:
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


def parse_cors_origins(text: str) -> tuple[str, ...]:
    return tuple(filter(None, re.split(r"[\s,]+", text)))


def parse_remote_targets(text: str) -> dict[str, RemoteTargetConfig]:
    """Parses remote targets. A secret may contain anything but white space, so the host starts after the last @."""
    found = {}
    for number, item in enumerate(_split_named_urls(text), 1):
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
        given = _parse_remote_target_url_query(number, query)
        if name in found:
            raise ValueError(f"entry {number} repeats the name of another target")
        found[name] = RemoteTargetConfig(
            endpoint=scheme + host,
            region=given.get("region", "us-east-1"),
            access_key=access_key,
            secret=Secret(secret),
            session_token=Secret(given["session_token"]) if "session_token" in given else None,
            bandwidth=_parse_target_bandwidth(number, given.get("bandwidth")),
            concurrency=_parse_target_concurrency(number, given.get("concurrency")),
        )
    return found


def _parse_remote_target_url_query(number: int, query: str | None) -> dict[str, str]:
    """Returns the parameters by name. The error never quotes the query, which may hold the token."""
    found: dict[str, str] = {}
    for pair in query.split("&") if query else ():
        key, _, value = pair.partition("=")
        pattern = _TARGET_PARAMETERS.get(key)
        if pattern is None or key in found or not re.fullmatch(pattern, unquote(value)):
            raise ValueError(
                f"entry {number} accepts ?region=REGION&session_token=TOKEN&bandwidth=SIZE&concurrency=NUMBER "
                "after its host, each at most once; a region has letters, digits, hyphens and underscores"
            )
        found[key] = unquote(value)
    return found


def _parse_target_bandwidth(number: int, text: str | None) -> int | None:
    if text is None:
        return None
    with suppress(ValueError):
        # Only a capital B, because 100Mb reads as megabits, and would allow eight times as much.
        if not text.endswith("b") and (rate := parse_binary_size(text)) >= MIN_TARGET_BANDWIDTH:
            return rate
    raise ValueError(
        f"the bandwidth of entry {number} must be a size in bytes per second, such as 10MiB, "
        f"and at least {MIN_TARGET_BANDWIDTH // KIB}KiB"
    )


def _parse_target_concurrency(number: int, text: str | None) -> int | None:
    if text is None:
        return None
    if re.fullmatch(r"[0-9]{1,4}", text) and 1 <= int(text) <= MAX_TARGET_CONCURRENCY:
        return int(text)
    raise ValueError(
        f"the concurrency of entry {number} must be a number from 1 to {MAX_TARGET_CONCURRENCY}"
    )


def parse_vault_url(text: str) -> str:
    if not re.fullmatch(r"https?://[^/\s?#@]+/v1/[^\s?#]+", text):
        raise ValueError(
            f"{strip_url_credentials(text)!r} is not a transit engine URL, "
            "such as https://vault.example.com:8200/v1/transit"
        )
    return text


def parse_audit_destination(text: str) -> Secret:
    if not re.fullmatch(r"/\S*[^/\s]|syslog://[^/\s?#@]+|https?://[^/\s?#]+(?:[/?]\S*)?", text):
        raise ValueError(
            "the audit log destination must be a file (/var/log/holdfast/audit.jsonl), "
            "syslog://host:port or https://host/path"
        )
    if text.startswith("syslog:"):
        try:
            _ = urlsplit(text).port
        except ValueError:
            raise ValueError("use syslog://host:port, with a port up to 65535") from None
    return Secret(text)


def parse_pem_path(text: str) -> str:
    if PEM_START in text:
        raise ValueError("its value is the content of a PEM file: give the file's path instead")
    return text


def parse_path(text: str) -> str:
    if not text.startswith("/"):
        # The text is not quoted, because it may be a token or key in place of its file.
        raise ValueError("its value is not an absolute path")
    return text


_REMOTE_BUCKET = r"[A-Za-z0-9_-]{1,80}/[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]"


def parse_storage_classes(text: str) -> dict[str, str]:
    found = {}
    for item in text.split():
        match = re.fullmatch(rf"([A-Z][A-Z0-9_]{{0,49}})=({_REMOTE_BUCKET})", item)
        if match is None or match[1] == "STANDARD":
            raise ValueError(
                "use NAME=TARGET/BUCKET for each storage class, separated by spaces; NAME "
                "must be in upper case and cannot be STANDARD"
            )
        if match[1] in found:
            raise ValueError(f"the storage class {match[1]} is listed twice")
        found[match[1]] = match[2]
    return found


def parse_remote_bucket_owners(text: str) -> dict[str, tuple[str, ...]]:
    """Returns the accounts by TARGET/BUCKET. An entry has only one, because a name may contain commas."""
    found: dict[str, set[str]] = {}
    for item in text.split():
        match = re.fullmatch(rf"({_REMOTE_BUCKET})=([A-Za-z0-9_+=,.@-]{{1,64}})", item)
        if match is None:
            raise ValueError(
                "use TARGET/BUCKET=ACCOUNT for each owner, separated by spaces; the default account is root"
            )
        found.setdefault(match[1], set()).add(match[2])
    return {bucket: tuple(sorted(accounts)) for bucket, accounts in found.items()}


def parse_openid_logins(text: str) -> dict[str, OpenIdProviderConfig]:
    """Parses OpenID Connect logins. The client ID and the secret may be percent-encoded."""
    found = {}
    for number, item in enumerate(_split_named_urls(text), 1):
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
            raise ValueError(f"entry {number} repeats the name of another login")
        found[name] = OpenIdProviderConfig(
            issuer=scheme + place.rstrip("/"),
            client=unquote(client),
            secret=Secret(unquote(secret)) if secret else None,
            roles=tuple(filter(None, roles.split(","))),
            scopes=tuple(unquote(scope) for scope in (scopes or "").split(",") if scope),
        )
    return found


def parse_adopted_cluster(text: str) -> tuple[bytes, Secret]:
    match = re.fullmatch(r"([0-9a-f]{32}):(.+)", text)
    if match is None:
        raise ValueError("use ID:SECRET, with the cluster id that `holdfast status` shows")
    return bytes.fromhex(match[1]), Secret(match[2])


def parse_trusted_proxies(text: str) -> tuple[str, ...]:
    return tuple(
        str(ipaddress.ip_network(part)) for part in re.split(r"[\s,]+", text.strip()) if part
    )


parse_password = _make_secret_parser(MIN_PASSWORD_CHARACTERS, "the root password")
parse_cluster_secret = _make_secret_parser(MIN_CLUSTER_SECRET_CHARACTERS, "a cluster secret")
# The previous secret may be the root password, which is used when no cluster secret is set.
parse_previous_secret = _make_secret_parser(MIN_PASSWORD_CHARACTERS, "the previous cluster secret")
