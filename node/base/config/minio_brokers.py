"""Translates MinIO's MINIO_NOTIFY_ variables for message brokers into the URLs of HOLDFAST_EVENT_BROKERS.

As at MinIO, an unusable target does not keep the node from starting. Its events wait until it is corrected.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from urllib.parse import quote, urlencode

from node.base.config.brokers import TARGET_NAME, parse_broker_url

UNNAMED_TARGET = "_"  # as in arn:minio:sqs::_:kafka
_ON, _OFF = ("on", "true", "1", "enabled", "t"), ("off", "false", "0", "disabled", "f")
_SASL = {"sha256": "scram-sha-256", "sha512": "scram-sha-512"}  # any other value means PLAIN
_MQTT_SCHEMES = {
    **dict.fromkeys(("tcp", "mqtt"), "mqtt"),
    **dict.fromkeys(("ssl", "tls", "tcps", "mqtts"), "mqtts"),
    "ws": "mqtt+ws",
    "wss": "mqtt+wss",
}


@dataclass(frozen=True, slots=True)
class _Variables:
    """The variables of one target, by the part of their name that follows the kind."""

    values: Mapping[str, str]

    def __getitem__(self, key: str) -> str:
        return self.values.get(key, "")

    def is_on(self, key: str) -> bool:
        value = self[key].strip().lower()
        if value and value not in _ON + _OFF:
            raise ValueError(f"{key} must be on or off")
        return value in _ON

    def to_switch(self, key: str) -> str:
        return "on" if self.is_on(key) else "off"


def _make_url(scheme: str, user: str, password: str, address: str, **options: str) -> str:
    credentials = f"{quote(user, safe='')}:{quote(password, safe='')}@" if user or password else ""
    query = urlencode({name: value for name, value in options.items() if value}, quote_via=quote)
    return f"{scheme}://{credentials}{''.join(address.split())}?{query}"


def _make_tls_options(given: _Variables, certificate: str, key: str) -> dict[str, str]:
    verify = "off" if given.is_on("TLS_SKIP_VERIFY") else ""
    return {"cert_file": given[certificate], "key_file": given[key], "verify": verify}


def _translate_kafka(given: _Variables) -> str:
    uses_tls, uses_sasl = given.is_on("TLS"), given.is_on("SASL")
    mechanism = given["SASL_MECHANISM"].lower() if uses_sasl else ""
    return _make_url(
        "kafka+tls" if uses_tls else "kafka",
        given["SASL_USERNAME"] if uses_sasl else "",
        given["SASL_PASSWORD"] if uses_sasl else "",
        given["BROKERS"],
        topic=given["TOPIC"],
        sasl=_SASL.get(mechanism, ""),
        **(_make_tls_options(given, "CLIENT_TLS_CERT", "CLIENT_TLS_KEY") if uses_tls else {}),
    )


def _translate_amqp(given: _Variables) -> str:
    scheme, _, rest = given["URL"].partition("://")
    if scheme.lower() not in ("amqp", "amqps"):
        raise ValueError("URL must begin with amqp:// or amqps://")
    address, _, query = rest.partition("?")
    files = dict(pair.partition("=")[::2] for pair in query.split("&"))
    return _make_url(
        scheme,
        "",
        "",
        address,
        exchange=given["EXCHANGE"],
        routing_key=given["ROUTING_KEY"],
        exchange_type=given["EXCHANGE_TYPE"],
        mandatory=given.to_switch("MANDATORY"),
        durable=given.to_switch("DURABLE"),
        auto_delete=given.to_switch("AUTO_DELETED"),
        ca_file=files.get("cacertfile", ""),
        cert_file=files.get("certfile", ""),
        key_file=files.get("keyfile", ""),
    )


def _translate_nats(given: _Variables) -> str:
    if given.is_on("STREAMING"):
        raise ValueError("NATS Streaming is not supported: use JETSTREAM instead")
    tls = _make_tls_options(given, "CLIENT_CERT", "CLIENT_KEY")
    tls["ca_file"] = given["CERT_AUTHORITY"]
    return _make_url(
        "nats+tls" if given.is_on("TLS") or any(tls.values()) else "nats",
        given["USERNAME"],
        given["PASSWORD"] if given["USERNAME"] else given["TOKEN"],
        given["ADDRESS"],
        subject=given["SUBJECT"],
        jetstream=given.to_switch("JETSTREAM"),
        credentials_file=given["USER_CREDENTIALS"],
        tls_first=given.to_switch("TLS_HANDSHAKE_FIRST"),
        **tls,
    )


def _translate_mqtt(given: _Variables) -> str:
    written, _, address = given["BROKER"].partition("://")
    if (scheme := _MQTT_SCHEMES.get(written.lower())) is None:
        raise ValueError("BROKER must begin with tcp://, ssl://, ws:// or wss://")
    qos = given["QOS"].strip()
    return _make_url(
        scheme,
        given["USERNAME"],
        given["PASSWORD"],
        address if "+ws" in scheme else address.partition("/")[0],
        topic=given["TOPIC"],
        qos="1" if qos == "0" else qos,  # a broker does not acknowledge QoS 0
    )


def _translate_redis(given: _Variables) -> str:
    return _make_url(
        "redis",
        given["USER"],
        given["PASSWORD"],
        given["ADDRESS"],
        key=given["KEY"],
        format=given["FORMAT"] or "namespace",
    )


# For each kind: its translation, and its variables, beginning with the address. Those that the translation does not
# read only tune MinIO's client, or ask for what a node does anyway.
_KINDS: dict[str, tuple[Callable[[_Variables], str], str]] = {
    "kafka": (
        _translate_kafka,
        "BROKERS TOPIC SASL SASL_USERNAME SASL_PASSWORD SASL_MECHANISM TLS TLS_SKIP_VERIFY CLIENT_TLS_CERT "
        "CLIENT_TLS_KEY TLS_CLIENT_AUTH VERSION BATCH_SIZE BATCH_COMMIT_TIMEOUT",
    ),
    "amqp": (
        _translate_amqp,
        "URL EXCHANGE EXCHANGE_TYPE ROUTING_KEY MANDATORY DURABLE AUTO_DELETED DELIVERY_MODE NO_WAIT INTERNAL "
        "IMMEDIATE PUBLISHING_CONFIRMS PUBLISHER_CONFIRMS",
    ),
    "nats": (
        _translate_nats,
        "ADDRESS SUBJECT USERNAME PASSWORD TOKEN USER_CREDENTIALS TLS TLS_SKIP_VERIFY TLS_HANDSHAKE_FIRST "
        "CERT_AUTHORITY CLIENT_CERT CLIENT_KEY JETSTREAM STREAMING STREAMING_ASYNC STREAMING_CLUSTER_ID "
        "STREAMING_MAX_PUB_ACKS_IN_FLIGHT PING_INTERVAL",
    ),
    "mqtt": (
        _translate_mqtt,
        "BROKER TOPIC USERNAME PASSWORD QOS KEEP_ALIVE_INTERVAL RECONNECT_INTERVAL",
    ),
    "redis": (_translate_redis, "ADDRESS KEY FORMAT USER PASSWORD"),
}
_COMMON_KEYS = ("ENABLE", "QUEUE_DIR", "QUEUE_LIMIT", "COMMENT")


def take_minio_brokers(unread: dict[str, str], warnings: list[str]) -> str:
    """Removes the brokers' variables from `unread`, and returns the text of HOLDFAST_EVENT_BROKERS."""
    entries = []
    for kind, (translate, listed) in _KINDS.items():
        prefix, keys = f"MINIO_NOTIFY_{kind.upper()}_", listed.split()
        # Only these two reveal the names: in TLS_SKIP_VERIFY, the end could be the name of a target.
        naming = re.compile(f"{prefix}(?:ENABLE|{keys[0]})(_.+)?")
        for suffix in sorted({found[1] or "" for found in map(naming.fullmatch, unread) if found}):
            given = _Variables(
                {key: unread.pop(f"{prefix}{key}{suffix}", "") for key in (*keys, *_COMMON_KEYS)}
            )
            try:
                if not given["ENABLE"]:
                    raise ValueError(f"set {prefix}ENABLE{suffix}=on")
                if not given.is_on("ENABLE"):
                    continue
                if not given[keys[0]].strip():
                    raise ValueError(f"set {prefix}{keys[0]}{suffix}")
                if not re.fullmatch(TARGET_NAME, name := suffix[1:] or UNNAMED_TARGET):
                    raise ValueError("its name may have only letters, digits, - and _")
                parse_broker_url(url := translate(given))
                entries.append(f"{name}={url}")
            except ValueError as error:
                warnings.append(f"{prefix}*{suffix}: this broker gets no events: {error}")
    return " ".join(entries)
