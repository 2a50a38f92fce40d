"""The settings of message brokers, as URLs and as MinIO's variables."""

from __future__ import annotations

import shlex
import sys
import tomllib
from importlib import metadata
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.base.config.brokers import KINDS, parse_broker_url, parse_brokers
from node.base.config.minio_arguments import MinioArguments
from node.base.config.settings import InvalidConfig, build_settings, load_settings
from node.base.config.sources import resolve_settings

ROOT_FOLDER = Path(__file__).parents[3]
OWN = {"volumes": "/data", "root_user": "operator", "root_password": "operator-password"}
ROOT = {"MINIO_ROOT_USER": "operator", "MINIO_ROOT_PASSWORD": "operator-password"}
URLS = {
    "kafka": "kafka://host?topic=t",
    "amqp": "amqp://host?exchange=e",
    "nats": "nats://host?subject=s",
    "mqtt": "mqtt://host?topic=t",
    "redis": "redis://host?key=k",
}
TEXT = st.text(st.characters(codec="utf-8"), min_size=1)


def start_as_minio(kind, suffix="_A", **values):
    variables = {
        f"MINIO_NOTIFY_{kind.upper()}_{key}{suffix}": value
        for key, value in ({"ENABLE": "on"} | values).items()
    }
    arguments = MinioArguments(drives=("/data",), certs_dir="/nonexistent")
    return build_settings(resolve_settings({}, ROOT | variables, minio=arguments))


def test_one_name_serves_a_webhook_and_each_kind_of_broker():
    entries = "\r\n".join(f"a={url}" for url in URLS.values())
    more = {"webhooks": "a=http://host/", "drop_events_when_full": "a,a:nats"}
    settings = load_settings(OWN | more | {"event_brokers": entries}, {})
    assert settings.event_targets == {"a", *(f"a:{kind}" for kind in KINDS)}


def test_a_url_has_servers_credentials_and_options():
    broker = parse_broker_url("Kafka+TLS://me:p@ss@one,[::1]:9094/?Topic=T&sasl=SCRAM-SHA-512")
    assert broker.servers == (("one", 9093), ("::1", 9094)) and broker.uses_tls
    assert (broker.user, broker.secret.value) == ("me", "p@ss") and "p@ss" not in repr(broker)
    assert (broker.options["topic"], broker.options["sasl"]) == ("T", "scram-sha-512")
    assert parse_broker_url("amqp://host/%2F?routing_key=a+b").options["routing_key"] == "a+b"
    token = parse_broker_url("nats://token@host?subject=a.b")
    assert (token.user, token.secret.value) == ("", "token")


@given(user=TEXT, password=TEXT, key=TEXT)
def test_any_text_survives_a_url_and_minios_variables(user, password, key):
    encoded = [quote(each, safe="") for each in (user, password, key)]
    own = parse_broker_url("redis://{}:{}@host?format=namespace&key={}".format(*encoded))
    assert (own.user, own.secret.value, own.options["key"]) == (user, password, key)
    theirs = start_as_minio("redis", ADDRESS="host:6379", USER=user, PASSWORD=password, KEY=key)
    assert theirs.event_brokers == {"A:redis": own}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("kafka://host?topic=t", "is not NAME=URL"),
        ("a=kafka://host?topic=t,b=nats://host?subject=s", "with spaces"),
        ("a=kafka://host?topic=t a=kafka://other?topic=t", "entry 2 repeats"),
        ("a=https://host/", "HOLDFAST_WEBHOOKS"),
        ("a=kafka://host", r"needs the option \?topic="),
        ("a=kafka://host/topic", r"name the topic with \?topic="),
        ("a=mqtt://host/topic?topic=t", "does not take this path"),
        ("a=kafka://host:99999?topic=t", "HOST:PORT"),
        ("a=kafka://me:p/w@host?topic=t", "percent-encoding"),
        ("a=redis://me:12?w@host?key=k", "percent-encoding"),
        ("a=kafka://me@host?topic=t", "user and a password"),
        ("a=kafka://host?topic=t&topic=u", "repeated"),
        ("a=kafka://host?topic=t&acks=1", "unknown"),
        ("a=kafka://host?topic=t&verify=off", r"use the scheme kafka\+tls"),
        ("a=rediss://host?key=k&key_file=/k", "needs cert_file"),
        ("a=redis://one,two?key=k", "one host"),
        ("a=amqp://host", "exchange="),
        ("a=nats://host?subject=a.>", "without wildcards"),
        ("a=mqtt://host?topic=a/#", "without wildcards"),
        ("a=mqtt://host?topic=t&qos=0", "1 or 2"),
    ],
)
def test_a_wrong_url_is_explained(text, message):
    with pytest.raises(ValueError, match=message):
        parse_brokers(text)


@pytest.mark.parametrize(
    ("kind", "values", "url"),
    [
        (
            "kafka",
            "BROKERS='a:1, b:2' TOPIC=t SASL=on SASL_USERNAME=u SASL_PASSWORD=p SASL_MECHANISM=sha512 TLS=on "
            "TLS_SKIP_VERIFY=on VERSION=2.8.0 QUEUE_DIR=/q QUEUE_LIMIT=9",
            "kafka+tls://u:p@a:1,b:2?topic=t&sasl=scram-sha-512&verify=off",
        ),
        (
            "kafka",
            "BROKERS=a:1 TOPIC=t SASL=off SASL_USERNAME=u TLS=off TLS_SKIP_VERIFY=on",
            "kafka://a:1?topic=t",
        ),
        (
            "amqp",
            "URL=amqp://u:p%2F@a/v?heartbeat=5 EXCHANGE=e EXCHANGE_TYPE=fanout ROUTING_KEY=r DELIVERY_MODE=2",
            "amqp://u:p%2F@a/v?exchange=e&exchange_type=fanout&routing_key=r&mandatory=off&durable=off",
        ),
        ("nats", "ADDRESS=a:1 SUBJECT=s TOKEN=t", "nats://t@a:1?subject=s&jetstream=off"),
        (
            "nats",
            "ADDRESS=a:1 SUBJECT=s USERNAME=u PASSWORD=p TLS=true JETSTREAM=ON STREAMING=off",
            "nats+tls://u:p@a:1?subject=s",
        ),
        ("mqtt", "BROKER=tcp://a:1 TOPIC=a/b QOS=0", "mqtt://a:1?topic=a/b"),
        ("mqtt", "BROKER=wss://a:1/mqtt TOPIC=t QOS=2", "mqtt+wss://a:1/mqtt?topic=t&qos=2"),
        ("redis", "ADDRESS=a:1 KEY=k FORMAT=access PASSWORD=p", "redis://:p@a:1?key=k"),
    ],
)
@pytest.mark.parametrize(("suffix", "name"), [("", "_"), ("_my_1", "my_1")])
def test_minios_variables_mean_a_url(kind, values, url, suffix, name):
    variables = dict(pair.split("=", 1) for pair in shlex.split(values))
    settings = start_as_minio(kind, suffix, **variables)
    assert settings.event_brokers == {f"{name}:{kind}": parse_broker_url(url)}
    assert settings.warnings == ()


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"ENABLE": ""}, "set MINIO_NOTIFY_NATS_ENABLE_A=on"),
        ({"ADDRESS": ""}, "set MINIO_NOTIFY_NATS_ADDRESS_A"),
        ({"SUBJECT": ""}, "subject"),
        ({"TLS": "maybe"}, "TLS must be on or off"),
        ({"STREAMING": "on"}, "use JETSTREAM"),
    ],
)
def test_an_unusable_target_of_minio_is_named_and_the_node_starts(values, message):
    settings = start_as_minio("nats", **{"ADDRESS": "a:1", "SUBJECT": "s"} | values)
    (warning,) = settings.warnings
    assert not settings.event_brokers and "MINIO_NOTIFY_NATS_*_A" in warning and message in warning


def test_a_disabled_target_of_minio_is_ignored():
    settings = start_as_minio("nats", ENABLE="off", ADDRESS="a:1", SUBJECT="s")
    assert not settings.event_brokers and not settings.warnings


@pytest.mark.parametrize("found", [metadata.PackageNotFoundError(), ["0.1.0"]])
@pytest.mark.parametrize("kind", KINDS)
def test_a_missing_library_is_an_error_with_the_command_to_install_it(kind, found, monkeypatch):
    monkeypatch.setattr(metadata, "version", Mock(side_effect=found))
    with pytest.raises(InvalidConfig, match=f"a:{kind} needs") as refused:
        load_settings(OWN | {"event_brokers": f"a={URLS[kind]}"}, {})
    project = tomllib.loads((ROOT_FOLDER / "pyproject.toml").read_text())["project"]
    command = [sys.executable, "-m", "pip", "install", *project["optional-dependencies"][kind]]
    assert shlex.split(str(refused.value).partition("run: ")[2]) == command


def test_minios_variables_start_a_node_that_lacks_the_library(monkeypatch):
    monkeypatch.setattr(metadata, "version", Mock(side_effect=metadata.PackageNotFoundError))
    settings = start_as_minio("redis", ADDRESS="a:1", KEY="k")
    assert settings.event_targets == {"A:redis"} and "pip install 'redis" in settings.warnings[0]


def test_a_missing_file_is_an_error(tmp_path):
    with pytest.raises(InvalidConfig, match=f"{tmp_path}/ca.crt cannot be read"):
        load_settings(OWN | {"event_brokers": f"a=rediss://h?key=k&ca_file={tmp_path}/ca.crt"}, {})
