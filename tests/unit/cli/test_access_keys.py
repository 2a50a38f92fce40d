"""`holdfast key`: the expiry option, and nodes of older versions."""

from __future__ import annotations

from datetime import UTC, datetime
from unittest import mock

import pytest

from node.base.errors import ConfigError
from node.cli.access_keys import COMMANDS
from node.cli.arguments import parse_future_time
from node.cli.client import RequestFailed

NOW = datetime(2030, 1, 1, tzinfo=UTC)
UNKNOWN_ROUTE = RequestFailed("", 404, "NoSuchPage")


@pytest.mark.parametrize(
    ("text", "hours"),
    [("120m", 2), ("12h", 12), ("90d", 2160), ("2030-01-02", 24), ("2030-01-01T18:00+02:00", 16)],
)
def test_expiry_is_a_duration_or_a_time(text: str, hours: int) -> None:
    assert parse_future_time(text, NOW).timestamp() == NOW.timestamp() + hours * 3600


@pytest.mark.parametrize("text", ["", "90", "0d", "-1d", "1y", "99999999999d", "2029-12-31"])
def test_other_expiries_are_refused(text: str) -> None:
    with pytest.raises(ConfigError, match=repr(text)):
        parse_future_time(text, NOW)


def test_a_key_is_removed_if_an_older_node_ignored_its_expiry() -> None:
    api = mock.Mock()
    api.request.return_value = {"access_key": "HFKEY", "secret_key": "secret"}
    with pytest.raises(RequestFailed, match="upgrade"):
        COMMANDS["create"](api, "alice", expires="1d")
    api.request.assert_called_with("DELETE", "/users/alice/keys/HFKEY")


@pytest.mark.parametrize(
    ("command", "arguments"),
    [("create", {"bucket": "photos"}), ("list", {}), ("delete", {"user": "HFKEY"})],
)
def test_an_older_node_must_be_upgraded(command: str, arguments: dict[str, str]) -> None:
    api = mock.Mock()
    api.request.side_effect = api.fetch.side_effect = api.iter_pages.side_effect = UNKNOWN_ROUTE
    with pytest.raises(RequestFailed, match="Upgrade"):
        COMMANDS[command](api, **arguments)


def test_an_older_node_deletes_the_key_of_a_named_user() -> None:
    api = mock.Mock()
    api.fetch.side_effect = UNKNOWN_ROUTE
    COMMANDS["delete"](api, "alice", "HFKEY")
    api.request.assert_called_with("DELETE", "/users/alice/keys/HFKEY")
