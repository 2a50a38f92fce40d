"""The means to declare a setting (node.base.config.declarations), and the types of value that settings share."""

from __future__ import annotations

import enum
import re
from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any, Required, TypedDict, Unpack, overload

from node.base.config.volumes import format_host_port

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
    """The address and credentials of a remote S3 endpoint, and the whole cluster's limits for replication to it."""

    endpoint: str  # http(s)://host:port
    region: str
    access_key: str
    secret: Secret
    session_token: Secret | None = None  # only for temporary credentials
    bandwidth: int | None = None  # bytes per second
    concurrency: int | None = None  # versions in flight


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenIdProviderConfig:
    """An OpenID Connect provider for console login. A user gets the first of `roles` that they may assume."""

    issuer: str  # http(s)://host/path
    client: str
    secret: Secret | None  # public clients have none
    roles: tuple[str, ...]
    scopes: tuple[str, ...] = ()  # empty: the defaults of node.services.identity.openid_login


class Scope(enum.StrEnum):
    """What a join does with a setting (node.app.joining.shared_settings)."""

    EQUAL = "equal"  # copies it, and refuses a node with another value
    INHERITED = "inherited"  # copies it, unless the new node has its own value
    LOCAL = "local"  # never copies it


@dataclass(frozen=True, slots=True, kw_only=True)
class Option:
    """The definition of one setting. `parse` raises ValueError or ConfigError for an invalid value."""

    name: str
    attribute: str  # of `Settings`; also the name, unless the declaration gives another
    parse: Callable[[str], Any]
    scope: Scope
    help: str
    default: str | None = None  # as a user would write it
    empty: Any = None  # the value if there is no text, as with "" in the configuration file
    required: str = ""  # the advice if it is not set
    if_unset: str = ""  # for the manual, where no fixed value describes the default
    secret: bool = False
    from_file: bool = False  # NAME_FILE may name a file with the value; true of every secret
    on_every_node: bool = False  # if the cluster has this local setting, a new node needs it too
    minio: tuple[str, ...] = ()  # MinIO's variables with the same syntax, in order of precedence

    @property
    def env_variable(self) -> str:
        return PREFIX + self.name.upper()


class _Details(TypedDict, total=False):
    name: str
    help: Required[str]
    if_unset: str
    secret: bool
    from_file: bool
    on_every_node: bool
    minio: tuple[str, ...]


# The overloads let mypy check the field's type against its parser, and demand `| None` if it may have no value.
@overload
def setting[T](
    parse: Callable[[str], T],
    scope: Scope,
    *,
    default: str,
    empty: T = ...,
    **details: Unpack[_Details],
) -> T: ...
@overload
def setting[T](
    parse: Callable[[str], T], scope: Scope, *, empty: T, **details: Unpack[_Details]
) -> T: ...
@overload
def setting[T](
    parse: Callable[[str], T], scope: Scope, *, required: str, **details: Unpack[_Details]
) -> T: ...
@overload
def setting[T](
    parse: Callable[[str], T], scope: Scope, **details: Unpack[_Details]
) -> T | None: ...
def setting[T](parse: Callable[[str], Any], scope: Scope, **details: Any) -> Any:
    """Returns the dataclass field of a setting. `Option` explains the arguments."""
    value = parse(details["default"]) if "default" in details else details.get("empty")
    implied = {"empty": value, "from_file": details.get("secret", False)}
    metadata = {"parse": parse, "scope": scope, **implied, **details}
    if "required" in details:
        return field(metadata=metadata)
    return field(default_factory=lambda: value, metadata=metadata)


def list_options(declarations: type) -> tuple[Option, ...]:
    return tuple(
        Option(attribute=each.name, **{"name": each.name, **each.metadata})
        for each in fields(declarations)
    )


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
