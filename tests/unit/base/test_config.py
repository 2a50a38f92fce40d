"""Tests configuration sources, their precedence, validation and error messages."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from node.base.config.declarations import OPTIONS
from node.base.config.drive_reserve import DEFAULT_RESERVE, parse_reserve
from node.base.config.options import Secret, parse_listen_address
from node.base.config.settings import InvalidConfig, load_settings
from node.base.config.sizes import parse_binary_size
from node.base.config.sources import resolve_settings
from node.base.limits import GIB
from tests import ROOT
from tests.unit.base.sample_settings import ENVIRONMENT, load_with, problems_with

DOCS = ROOT / "docs"


def test_minimal_environment_gets_the_defaults() -> None:
    settings = load_with()
    assert settings.node == "node2:9002"
    assert settings.node_names == ("node1:9002", "node2:9002", "node3:9002", "node4:9002")
    assert settings.local_drive_paths == (
        "/data/disk1",
        "/data/disk2",
        "/data/disk3",
        "/data/disk4",
    )
    assert [(len(pool.nodes), pool.drives_per_node) for pool in settings.pools] == [(4, 4)]
    assert settings.s3_listen == ("0.0.0.0", 9000)
    assert settings.console_listen == ("0.0.0.0", 9001)
    assert settings.peer_listen == ("0.0.0.0", 9002)
    assert settings.parity is None
    assert settings.durability is None
    assert settings.region == "us-east-1"


def test_direct_io_is_on_unless_it_is_switched_off() -> None:
    assert load_with().direct_io and not load_with(DIRECT_IO="OFF").direct_io
    assert "HOLDFAST_DIRECT_IO: 'auto' is not one of on, off" in problems_with(DIRECT_IO="auto")


def test_flags_override_environment_which_overrides_file(tmp_path: Path) -> None:
    file = tmp_path / "holdfast.toml"
    file.write_text('region = "from-file"\nlog_level = "debug"\ndomain = "s3.example.com"\n')
    file.chmod(0o600)
    environment = {**ENVIRONMENT, "HOLDFAST_REGION": "from-env", "HOLDFAST_LOG_LEVEL": "error"}
    flags = {"config": str(file), "region": "from-flag"}
    settings = load_settings(flags, environment)
    assert (settings.region, settings.log_level, *settings.domains) == (
        "from-flag",
        "error",
        "s3.example.com",
    )
    origins = {
        name: value.origin for name, value in resolve_settings(flags, environment).values.items()
    }
    assert origins["region"] == "flag --region"
    assert origins["log_level"] == "environment HOLDFAST_LOG_LEVEL"
    assert origins["domain"] == f"file {file}"
    assert origins["s3_listen"] == "default"


def test_the_file_may_be_named_by_the_environment_and_hold_lists(tmp_path: Path) -> None:
    file = tmp_path / "holdfast.toml"
    file.write_text('volumes = ["a:1/d", "b:1/d"]\nnode = "b:1"\nparity = 1\n')
    settings = load_with(CONFIG=str(file), VOLUMES=None, NODE=None)
    assert settings.node == "b:1"
    assert settings.parity == 1


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('regoin = "x"', "'regoin' is unknown: did you mean region?"),
        ('tls_cert = "x"', "did you mean tls_certificate?"),
        ('tls-crt-file = "x"', "did you mean tls_certificate?"),
        ('HOLDFAST_TLS_KEY = "x"', "did you mean tls_key?"),
        ('password = "x"', "did you mean root_password?"),
        ('alert_url = "x"', "did you mean alert_urls?"),
        ("parity = true", "parity must be a string"),
        ("region = ", "cannot be read"),
    ],
)
def test_a_wrong_file_is_refused(tmp_path: Path, text: str, message: str) -> None:
    file = tmp_path / "holdfast.toml"
    file.write_text(text)
    assert message in problems_with(CONFIG=str(file))


def test_hint_for_an_unknown_name_fits_its_source(tmp_path: Path) -> None:
    file = tmp_path / "holdfast.toml"
    file.write_text('regoin = "x"')
    in_file, in_environment = problems_with(CONFIG=str(file)), problems_with(REGOIN="x")
    assert "remove this key" in in_file and "unset" not in in_file
    assert "unset it" in in_environment and "remove this key" not in in_environment


def test_a_missing_file_is_refused(tmp_path: Path) -> None:
    assert "No such file" in problems_with(CONFIG=str(tmp_path / "none.toml"))


def test_world_readable_file_with_a_secret_causes_a_warning(tmp_path: Path) -> None:
    file = tmp_path / "holdfast.toml"
    file.write_text('root_password = "long-enough"\n')
    file.chmod(0o644)
    assert "chmod 600" in load_with(CONFIG=str(file)).warnings[0]
    file.chmod(0o600)
    assert load_with(CONFIG=str(file)).warnings == ()


def test_credentials_have_no_default() -> None:
    text = problems_with(ROOT_USER=None, ROOT_PASSWORD=None)
    assert "HOLDFAST_ROOT_USER is not set" in text
    assert "HOLDFAST_ROOT_PASSWORD is not set" in text


def test_an_empty_value_counts_as_none() -> None:
    assert "HOLDFAST_ROOT_PASSWORD is not set" in problems_with(ROOT_PASSWORD="")
    assert load_with(PARITY="").parity is None


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("ROOT_PASSWORD", "1234567", "at least 8 characters; it has 7"),
        ("ROOT_USER", "ab", "at least 3 characters"),
        ("ROOT_USER", "a b c", "only letters"),
        ("CLUSTER_SECRET", "short", "at least 16 characters"),
        ("S3_LISTEN", "9000", "use host:port"),
        ("S3_LISTEN", "0.0.0.0:70000", "use host:port"),
        ("S3_LISTEN", "0.0.0.0:9001", "same port as HOLDFAST_S3_LISTEN (9001)"),
        ("PARITY", "9", "use 1 to 8, or unset it for the default of 8"),
        ("PARITY", "0", "use 1 to 8"),
        ("PARITY", "four", "not a number of parity shards"),
        ("DURABILITY", "none", "not one of strict, relaxed"),
        ("MEMORY_LIMIT", "1MiB", "at least 256MiB"),
        ("MEMORY_LIMIT", "much", "not a size"),
        ("LOG_LEVEL", "loud", "not one of debug, info, warning, error"),
        ("TRUSTED_PROXIES", "10.0.0.1/8", "has host bits set"),
        ("DOMAIN", "a.test,s3.a.test", "also be a bucket"),
        ("ADOPTED_CLUSTER", "9e8e:secret", "ID:SECRET"),
        ("DOMAIN", "-x-", "not a domain name"),
        ("WEBSITE_DOMAIN", "-x-", "not a domain name"),
        ("WEBHOOKS", "audit=audit.example.com", "NAME=https://host/path"),
        ("WEBHOOKS", "a=http://x a=http://y", "entry 2 repeats the name"),
        ("ENDPOINT", "localhost:9000", "http://host:port"),
        ("REGION", "US EAST", "not a region name"),
        ("VOLUMES", "a:1/x b:1/x b:1/y", "same number of drives (a:1: 1, b:1: 2)"),
    ],
)
def test_invalid_value_is_rejected_with_a_remedy(name: str, value: str, message: str) -> None:
    text = problems_with(**{name: value})
    assert message in text
    assert "Traceback" not in text


@pytest.mark.parametrize("domain", ["s3.example.com", "example.com"])
def test_website_domain_must_not_overlap_the_s3_domain(domain: str) -> None:
    text = problems_with(DOMAIN="s3.example.com", WEBSITE_DOMAIN=domain)
    assert "such as web.s3.example.com" in text
    load_with(DOMAIN="s3.example.com", WEBSITE_DOMAIN="web.s3.example.com")
    load_with(DOMAIN="s3.example.com", WEBSITE_DOMAIN="3.example.com")


def test_all_problems_are_reported_together() -> None:
    text = problems_with(PARITY="9", LOG_LEVEL="loud", ROOT_PASSWORD="short", NODE="node9:9002")
    for name in ("PARITY", "LOG_LEVEL", "ROOT_PASSWORD", "NODE"):
        assert f"HOLDFAST_{name}" in text


def test_unknown_variable_suggests_the_closest_name() -> None:
    text = problems_with(VOLUMS="x")
    assert "HOLDFAST_VOLUMS" in text and "did you mean HOLDFAST_VOLUMES?" in text
    assert "HOLDFAST_ROOT_PASSWORD_FILE" in problems_with(ROOT_PASSWORT_FILE="x")


def test_service_links_are_only_warned_about() -> None:
    settings = load_with(SERVICE_HOST="10.0.0.1", PORT="tcp://10.0.0.1:9000", PORT_9000_TCP="x")
    assert len(settings.warnings) == 3
    assert all("service link" in warning for warning in settings.warnings)


def test_unrelated_variables_are_ignored() -> None:
    assert load_settings({}, {**ENVIRONMENT, "HOLD": "x", "AWS_REGION": "y"}).warnings == ()


def test_variables_of_other_servers_get_a_hint_with_the_holdfast_name() -> None:
    """A user who migrates starts with the variables of the old server."""
    theirs = {"RUSTFS_ACCESS_KEY": "them", "RUSTFS_SECRET_KEY": "their-secret", "MINIO_REGION": "x"}
    with pytest.raises(InvalidConfig) as caught:
        load_settings({}, theirs)
    message = str(caught.value)
    for name, other in (("ROOT_USER", "ACCESS_KEY"), ("ROOT_PASSWORD", "SECRET_KEY")):
        assert f"HOLDFAST_{name} is not set: Holdfast does not read RUSTFS_{other}" in message
        assert message.count(f"HOLDFAST_{name} is not set") == 1
    assert "their-secret" not in message
    warnings = load_settings({}, {**ENVIRONMENT, **theirs}).warnings
    assert warnings == (
        "MINIO_REGION is not read by Holdfast: the setting is called HOLDFAST_REGION",
    )


def test_node_must_match_one_entry() -> None:
    assert "is not in HOLDFAST_VOLUMES" in problems_with(NODE="node5:9002")
    assert "did you mean node2:9002?" in problems_with(NODE="node2:9003")
    assert "HOLDFAST_NODE is not set" in problems_with(NODE=None)
    assert load_with(NODE="NODE2:9002").node == "node2:9002"


def test_single_node_needs_no_node_setting() -> None:
    settings = load_with(VOLUMES="/data/disk{1...4}", NODE=None)
    assert len(settings.node_names) == 1
    assert settings.local_drive_paths == tuple(f"/data/disk{number}" for number in range(1, 5))
    assert settings.peer_listen == ("127.0.0.1", 0), "it has no peers, so it needs no fixed port"


def test_peer_port_defaults_to_the_port_in_the_node_name() -> None:
    settings = load_with(VOLUMES="127.0.0.1:90{02...05}/d", NODE="127.0.0.1:9004")
    assert settings.peer_listen == ("0.0.0.0", 9004)
    assert load_with(PEER_LISTEN="10.0.0.2:9100").peer_listen == ("10.0.0.2", 9100)


def test_secrets_may_come_from_files(tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_text("from the file\n")
    settings = load_with(ROOT_PASSWORD=None, ROOT_PASSWORD_FILE=str(file))
    assert settings.root_password.value == "from the file"
    assert "both set" in problems_with(ROOT_PASSWORD_FILE=str(file))
    file.write_text("\n")
    assert "is empty" in problems_with(ROOT_PASSWORD=None, ROOT_PASSWORD_FILE=str(file))
    file.unlink()
    text = problems_with(ROOT_PASSWORD=None, ROOT_PASSWORD_FILE=str(file))
    assert "cannot be read" in text
    assert "is not set" not in text  # one problem, one message


def test_a_rotation_names_both_cluster_secrets() -> None:
    settings = load_with(CLUSTER_SECRET="n" * 16, CLUSTER_SECRET_PREVIOUS="o" * 16)
    assert settings.cluster_secret == Secret("n" * 16)
    assert settings.previous_cluster_secret == Secret("o" * 16)


@pytest.mark.parametrize("name", ["ROOT_PASSWORD", "CLUSTER_SECRET"])
def test_placeholder_secrets_from_the_manual_are_rejected(name: str) -> None:
    examples = re.findall(rf"HOLDFAST_{name}=(\S+)", (DOCS / "deploy/cluster.md").read_text())
    assert examples
    for example in examples:
        text = problems_with(**{name: example})
        assert f"HOLDFAST_{name} is a publicly known placeholder" in text and "openssl rand" in text
    # A cluster that already uses the placeholder can rotate away from it.
    settings = load_with(
        CLUSTER_SECRET="a-real-one-of-our-own", CLUSTER_SECRET_PREVIOUS=examples[0]
    )
    assert settings.previous_cluster_secret == Secret(examples[0])


def test_secrets_are_masked() -> None:
    settings = load_with(CLUSTER_SECRET="very-secret-value")
    assert not re.search(
        "very-secret-value|long-enough", repr(settings) + str(settings.cluster_secret)
    )
    shown = {
        value.option.name: value.display_value
        for value in resolve_settings({}, ENVIRONMENT).values.values()
    }
    assert shown["root_password"] == "********"
    assert shown["cluster_secret"] == ""
    effective = {variable: (value, origin) for variable, value, origin in load_with().shown}
    assert effective["HOLDFAST_ROOT_PASSWORD"] == ("********", "environment HOLDFAST_ROOT_PASSWORD")
    assert effective["HOLDFAST_PEER_LISTEN"] == ("0.0.0.0:9002", "default (port of this node)")


@pytest.mark.parametrize(
    ("text", "address"),
    [("0.0.0.0:9000", ("0.0.0.0", 9000)), (":80", ("0.0.0.0", 80)), ("[::1]:80", ("::1", 80))],
)
def test_listen_addresses(text: str, address: tuple[str, int]) -> None:
    assert parse_listen_address(text) == address


@pytest.mark.parametrize(
    ("text", "size"),
    [("4GiB", 4 << 30), ("512m", 512 << 20), ("300000000", 300_000_000), ("1TB", 1 << 40)],
)
def test_sizes(text: str, size: int) -> None:
    assert parse_binary_size(text) == size


def test_trusted_proxies_take_spaces_and_commas() -> None:
    assert load_with(TRUSTED_PROXIES="10.0.0.0/8, ::1").trusted_proxies == ("10.0.0.0/8", "::1/128")


def test_every_option_has_help() -> None:
    assert all(option.help for option in OPTIONS)


@pytest.mark.parametrize(
    ("text", "total", "kept"),
    [
        ("", 1000 * GIB, 10 * GIB),
        ("", 50 * GIB, GIB),
        ("", 2 * GIB, 2 * GIB // 20),  # 1 GiB would be half of this drive
        ("2%", 50 * GIB, GIB),
        ("0.5 %", 1000 * GIB, 5 * GIB),
        ("10GiB", 20 * GIB, 10 * GIB),
        ("0", 20 * GIB, 0),
    ],
)
def test_drive_reserve_size(text: str, total: int, kept: int) -> None:
    reserve = parse_reserve(text) if text else DEFAULT_RESERVE
    assert reserve.reserved_bytes(total) == kept


@pytest.mark.parametrize("text", ["a lot", "200%", "-1", "5 percent"])
def test_invalid_reserve_error_shows_examples(text: str) -> None:
    with pytest.raises(ValueError, match="2% or 10GiB"):
        parse_reserve(text)
