"""The command line names an operator's usual mistakes, against a real node."""

from __future__ import annotations

import io
from unittest import mock

import pytest

from tests.cluster.dev_cluster import run_cli, wait_for_console
from tests.servers.holdfast import PASSWORD, USER, Holdfast


@pytest.fixture(scope="module")
def node(servers):
    node = Holdfast(servers, drives=1)
    # The console loads on its first request, which can outlast the two seconds that the CLI allows its probe.
    wait_for_console(node.console)
    return node


def failure(node, *words, user=USER, password=PASSWORD, code=1, stdin=""):
    settings = {
        "HOLDFAST_ENDPOINT": node.url,
        "HOLDFAST_ROOT_USER": user,
        "HOLDFAST_ROOT_PASSWORD": password,
    }
    with mock.patch("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin.encode()))):
        done = run_cli(settings, *words)
    assert done.returncode == code, done
    assert "\\x" not in done.stderr and done.stderr.strip().isprintable(), done.stderr
    return done.stderr


@pytest.mark.parametrize("command", [("status",), ("config", "export")])
def test_the_consoles_url_as_the_endpoint(node, command):
    message = failure(node, *command, "--endpoint", node.console)
    assert f"{node.console} is the console" in message and f"--endpoint {node.url}" in message


def test_the_peer_port_or_the_s3_port_as_the_console(node):
    peer = f"http://127.0.0.1:{node.port + 2}"
    assert "does not speak plain HTTP" in failure(node, "status", "--console", peer)
    assert "is an S3 endpoint" in failure(node, "status", "--console", node.url)


def test_https_for_a_node_without_tls(node):
    url = node.url.replace("http:", "https:")
    assert "try http://" in failure(node, "status", "--endpoint", url)


def test_wrong_credentials(node):
    assert "HOLDFAST_ROOT_PASSWORD is wrong" in failure(node, "status", password="not-the-password")
    assert "HOLDFAST_ROOT_USER is not" in failure(node, "status", user="not-the-user")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('[buckets.b]\nmax_objects = "10"', "buckets.b.max_objects must be a whole number, not a string"),
        ('[users.u]\nenabled = "yes"', "users.u.enabled must be true or false, not a string"),
        ('[users.u]\npolicies = "admin"', "users.u.policies must be an array, not a string"),
        ("[users.u]\nkeys = [{id = 7}]", "users.u.keys[0].id must be a string, not a whole number"),
        ("[users.u]\nkeys = [{}]", "users.u.keys[0] needs the key 'id'"),
        ("[users.u]\nenable = true", "users.u has the unknown key 'enable'"),
        ('[buckets.b]\nquota = "much"', "buckets.b.quota: 'much' is not a size"),
    ],
)  # fmt: skip
def test_a_value_of_the_wrong_type_in_a_toml_file(node, text, message):
    assert message in failure(node, "config", "apply", "-", stdin=text, code=2)
