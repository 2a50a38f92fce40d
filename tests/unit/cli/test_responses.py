"""The command line reads the responses of older and newer nodes, and reports those that it cannot read."""

import json

import pytest

from node.cli.client import RequestFailed
from tests.cli_responses import TARGET, render_module
from tests.fakes.layout_models import make_layout
from tests.unit.cli.commands import CLUSTER, ROOT, USER, Node, holdfast, node, run

assert node  # a fixture


def test_the_response_classes_match_the_models_of_the_api():
    assert TARGET.read_text() == render_module(), "run `python -m tests.cli_responses`"


@pytest.mark.parametrize(
    ("command", "route", "response"),
    [
        ("status", "cluster", CLUSTER | {"nodes": [{"name": "n", "state": "novel", "new": 1}]}),
        ("pool list", "pools", {"change": "novel", "new": 1}),
        ("user list", "users", {"users": [USER | {"name": "novel", "new": 1}]}),
        (
            "layout --wait",
            "layout",
            make_layout(advice=("novel",)).model_dump(mode="json") | {"new": 1},
        ),
    ],
)
def test_a_newer_node_may_send_unknown_fields_and_values(node, command, route, response):
    Node.answers[f"/admin/v1/{route}"] = (200, response)
    words = (*command.split(), "--console", node)
    done = run(*words, **ROOT)
    assert done.exit_code == 0 and "novel" in done.stdout
    assert json.loads(run(*words, "--json", **ROOT).stdout) == response


def test_fields_that_an_older_node_omits_are_not_shown_as_zero(node):
    Node.answers["/admin/v1/cluster"] = (200, CLUSTER | {"holds": {"objects": 2, "size_bytes": 9}})
    assert "Contents:   2 objects (9 B)\n" in run("status", "--console", node, **ROOT).stdout
    assert isinstance(run("status", "--check", "--console", node, **ROOT).exception, RequestFailed)


def test_a_cursor_returns_to_the_node_with_its_unknown_fields(monkeypatch):
    cursor = {"bucket": "b", "is_upload": False, "key": "k", "id": "1", "new": 1}
    received = []

    def respond(_api, _method, _path, body, **_):
        received.append(body["after"])
        return {"newest_version": 2, "in_use": {"1": 3}, "next": None if body["after"] else cursor}

    monkeypatch.setattr("node.cli.admin_requests.AdminApi.request", respond)
    assert "version 1: 6 in use" in run("encryption", "usage", "vault/k").stdout
    assert received == [None, cursor]


@pytest.mark.parametrize(
    ("command", "route", "response", "named"),
    [
        ("status", "cluster", CLUSTER | {"sets": [{"index": "x"}]}, "sets[0].index"),
        ("heal", "heal", None, "null"),
        ("jobs", "jobs", {"jobs": []}, "client_load"),
        ("bucket list", "buckets", {"buckets": [{}]}, "name"),
    ],
)
def test_an_unreadable_response_names_its_fault(node, command, route, response, named):
    Node.answers[f"/admin/v1/{route}"] = (200, response)
    error = run(*command.split(), "--console", node, **ROOT).exception
    assert isinstance(error, RequestFailed) and named in str(error)


def test_status_does_not_import_the_models_of_the_api(node):
    Node.answers["/admin/v1/cluster"] = (200, CLUSTER)
    done = holdfast("status", "--console", node, PYTHONPROFILEIMPORTTIME="1", **ROOT)
    assert done.returncode == 0 and "msgspec" in done.stderr and "node.api.admin" not in done.stderr
