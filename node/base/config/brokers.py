"""Parses the URLs of message brokers that receive bucket events.

A broker's target is named NAME:KIND, as in its ARN, because MinIO allows one name for several kinds. Errors never
quote a URL, because a password in a malformed one can be anywhere.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote

from node.base.config.options import Secret

TARGET_NAME = "[A-Za-z0-9_-]{1,80}"
_ON_OFF = "on|off"
_ANY = r"(?s).+"
_SERVER = re.compile(r"(?:([\w.-]{1,253})|\[([0-9A-Fa-f:.]+)\])(?::([0-9]{1,5}))?", re.ASCII)
_URL = re.compile(r"([A-Za-z+]+)://(?:([^/?#]*)@)?([^/?#@]+)(?:/([^?]*))?(?:\?(.*))?")


@dataclass(frozen=True, slots=True)
class _Option:
    """An option in a URL's query. `default` is None if it is required, and `hint` describes a complex `pattern`."""

    pattern: str
    default: str | None = ""
    hint: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerKind:
    """`schemes` maps each to its default port and whether it uses TLS. `libraries` are as in pyproject.toml."""

    title: str
    libraries: tuple[str, ...]
    schemes: Mapping[str, tuple[int, bool]]
    options: Mapping[str, _Option]
    path: str = ""  # the pattern of the URL's path
    has_several_servers: bool = False


_TLS_OPTIONS = {
    "ca_file": _Option(_ANY),
    "cert_file": _Option(_ANY),
    "key_file": _Option(_ANY),
    "verify": _Option(_ON_OFF, "on"),
}
KINDS = {
    "kafka": BrokerKind(
        title="Kafka",
        libraries=("aiokafka~=0.15.0",),
        schemes={"kafka": (9092, False), "kafka+tls": (9093, True)},
        options={
            "topic": _Option(r"[A-Za-z0-9._-]{1,249}", None, "letters, digits, '.', '_' and '-'"),
            "sasl": _Option("plain|scram-sha-256|scram-sha-512", "plain"),
        },
        has_several_servers=True,
    ),
    "amqp": BrokerKind(
        title="AMQP",
        libraries=("aiormq~=7.2.6",),
        schemes={"amqp": (5672, False), "amqps": (5671, True)},
        options={
            "exchange": _Option(
                r"(?a)[\w.:@#,/+ -]{1,127}", hint="at most 127 letters, digits and _.:@#,/+-"
            ),
            "routing_key": _Option(_ANY),
            "mandatory": _Option(_ON_OFF, "on"),
            "exchange_type": _Option(r"[\w-]+", hint="a type such as direct, fanout or topic"),
            "durable": _Option(_ON_OFF, "on"),
            "auto_delete": _Option(_ON_OFF, "off"),
        },
        path=_ANY,
    ),
    "nats": BrokerKind(
        title="NATS",
        libraries=("nats-py~=2.17.0", "nkeys~=0.2.1"),
        schemes={"nats": (4222, False), "nats+tls": (4222, True)},
        options={
            "subject": _Option(r"[^\s.*>]+(\.[^\s.*>]+)*", None, "a subject without wildcards"),
            "jetstream": _Option(_ON_OFF, "on"),
            "credentials_file": _Option(_ANY),
            "tls_first": _Option(_ON_OFF, "off"),
        },
        has_several_servers=True,
    ),
    "mqtt": BrokerKind(
        title="MQTT",
        libraries=("paho-mqtt~=2.2.0",),
        schemes={
            "mqtt": (1883, False),
            "mqtts": (8883, True),
            "mqtt+ws": (80, False),
            "mqtt+wss": (443, True),
        },
        options={
            "topic": _Option(r"[^+#\x00]{1,1024}", None, "a topic without wildcards"),
            "qos": _Option("1|2", "1"),
        },
        path=_ANY,
    ),
    "redis": BrokerKind(
        title="Redis",
        libraries=("redis~=8.2.1",),
        schemes={"redis": (6379, False), "rediss": (6379, True)},
        options={"key": _Option(_ANY, None), "format": _Option("access|namespace", "access")},
        path="[0-9]{1,5}",
    ),
}
_KIND_OF_SCHEME = {scheme: name for name, kind in KINDS.items() for scheme in kind.schemes}


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerConfig:
    """A parsed URL, with all parts decoded. `options` has every option of its kind and of TLS, or "" if unset."""

    kind: str
    scheme: str
    servers: tuple[tuple[str, int], ...]
    uses_tls: bool
    user: str
    secret: Secret  # the password or token, which may be empty
    path: str  # without the first slash
    options: Mapping[str, str] = field(hash=False)
    store_id: str = ""  # the sender's, which the node adds

    def is_on(self, option: str) -> bool:
        return self.options[option] == "on"


def parse_brokers(text: str) -> dict[str, BrokerConfig]:
    """Parses a list of NAME=URL, and returns the brokers by NAME:KIND."""
    if re.search(rf"[,;]\s*{TARGET_NAME}=[A-Za-z+]+://", text):
        raise ValueError("separate the entries with spaces, not with commas or semicolons")
    found = {}
    for number, item in enumerate(text.split(), 1):
        match = re.fullmatch(f"({TARGET_NAME})=(.+)", item)
        if match is None:
            raise ValueError(
                f"entry {number} is not NAME=URL, such as uploads=kafka://host:9092?topic=uploads; "
                "spaces separate the entries"
            )
        try:
            broker = parse_broker_url(match[2])
        except ValueError as error:
            raise ValueError(f"entry {number}: {error}") from None
        if (target := f"{match[1]}:{broker.kind}") in found:
            raise ValueError(f"entry {number} repeats the name of another broker of its kind")
        found[target] = broker
    return found


def parse_broker_url(url: str) -> BrokerConfig:
    match = _URL.fullmatch(url)
    if match is None or re.search(r"\A[^=]*@", url[match.end(3) :]):
        raise ValueError(
            "use SCHEME://USER:PASSWORD@HOST:PORT?OPTION=VALUE, with percent-encoding for / ? # in a password"
        )
    scheme, path = match[1].lower(), unquote(match[4] or "")
    if scheme not in _KIND_OF_SCHEME:
        hint = "; webhooks belong in HOLDFAST_WEBHOOKS" if scheme in ("http", "https") else ""
        raise ValueError(f"the scheme must be one of {', '.join(_KIND_OF_SCHEME)}{hint}")
    name = _KIND_OF_SCHEME[scheme]
    kind = KINDS[name]
    port, uses_tls = kind.schemes[scheme]
    servers = tuple(_parse_server(each, port) for each in match[3].split(","))
    if len(servers) > 1 and not kind.has_several_servers:
        raise ValueError(f"{kind.title} takes one host")
    if path and (not re.fullmatch(kind.path, path) or scheme in ("mqtt", "mqtts")):
        option = next(iter(kind.options))
        raise ValueError(f"{scheme}:// does not take this path; name the {option} with ?{option}=")
    user, _, password = (match[2] or "").partition(":")
    if name == "nats" and not password:  # the usual way to write a token
        user, password = "", user
    broker = BrokerConfig(
        kind=name,
        scheme=scheme,
        servers=servers,
        uses_tls=uses_tls,
        user=unquote(user),
        secret=Secret(unquote(password)),
        path=path,
        options=_parse_options(match[5] or "", kind, uses_tls=uses_tls),
    )
    _check_combination(broker)
    return broker


def _parse_server(text: str, default_port: int) -> tuple[str, int]:
    match = _SERVER.fullmatch(text)
    port = int(match[3] or default_port) if match else 0
    if match is None or not 0 < port < 65536:
        raise ValueError(
            "a server is not HOST or HOST:PORT; a password needs percent-encoding for / ? #"
        )
    return match[1] or match[2], port


def _parse_options(query: str, kind: BrokerKind, *, uses_tls: bool) -> dict[str, str]:
    known, given = {**kind.options, **_TLS_OPTIONS}, {}
    for pair in filter(None, query.split("&")):
        name, _, encoded = pair.partition("=")
        name, value = name.lower(), unquote(encoded)
        if name not in known:
            raise ValueError(f"an option is unknown; {kind.title} has {', '.join(known)}")
        if name in given:
            raise ValueError(f"the option {name} is repeated")
        if name in _TLS_OPTIONS and not uses_tls:
            schemes = " or ".join(each for each, (_, tls) in kind.schemes.items() if tls)
            raise ValueError(f"the option {name} needs TLS: use the scheme {schemes}")
        option = known[name]
        if is_choice := not option.hint and option.pattern != _ANY:
            value = value.lower()
        if not re.fullmatch(option.pattern, value):
            hint = option.pattern.replace("|", " or ") if is_choice else option.hint or "a value"
            raise ValueError(f"the option {name} takes {hint}")
        given[name] = value
    for name, option in known.items():
        if option.default is None and name not in given:
            raise ValueError(f"{kind.title} needs the option ?{name}=")
    return {name: given.get(name, option.default or "") for name, option in known.items()}


def _check_combination(broker: BrokerConfig) -> None:
    options = broker.options
    if options["key_file"] and not options["cert_file"]:
        raise ValueError("key_file needs cert_file")
    if broker.kind == "kafka" and bool(broker.user) != bool(broker.secret.value):
        raise ValueError("SASL needs both a user and a password")
    if broker.kind == "amqp" and not (options["exchange"] or options["routing_key"]):
        raise ValueError("AMQP needs the option ?exchange=, or a queue's name in ?routing_key=")
    if broker.kind == "amqp" and len(options["routing_key"].encode()) > 255:
        raise ValueError("the option routing_key takes at most 255 bytes")
    if broker.kind == "nats" and broker.is_on("tls_first") and not broker.uses_tls:
        raise ValueError("the option tls_first needs TLS: use the scheme nats+tls")
