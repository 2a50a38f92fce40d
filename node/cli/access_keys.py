"""`holdfast key`: lists, creates and removes the access keys of users."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any

import typer

from node.base.errors import ConfigError
from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    print_json,
    print_rows,
    quote_path_segment,
)
from node.cli.client import RequestFailed, decode_response
from node.cli.terminal_output import print_line

_UNIT_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
User = Annotated[str, typer.Argument(help="Name of the user.")]


def _list_access_keys(api: AdminApi, user: User, as_json: AsJson = False) -> None:
    """List a user's access keys, when each expires and when it was last used (accurate to 15 minutes)."""
    response = api.request("GET", _keys_path(user))
    if as_json:
        print_json(response)
        return
    rows = [
        (
            key.access_key,
            key.enabled,
            _format_time(key.created_s),
            _format_time(key.used_s),
            _format_time(key.expires_s) + (" (expired)" if key.expired else ""),
            key.name,
        )
        for key in decode_response(responses.AccessKeyList, response).keys
    ]
    columns = ("access_key", "enabled", "created", "last used", "expires", "name")
    print_rows(columns, rows)


def _create_access_key(
    api: AdminApi,
    user: User,
    name: Annotated[str, typer.Option(help="A label that says what the key is for.")] = "",
    expires: Annotated[
        str | None,
        typer.Option(
            help="When the key stops working: a duration such as 12h or 90d, or a time such as 2030-01-31 or "
            "2030-01-31T18:00 (UTC unless it has an offset). Default: never."
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Create an access key for a user. The secret key is shown only once."""
    wanted: dict[str, Any] = {"name": name} if name else {}
    if expires is not None:
        wanted["expires_s"] = parse_expiry(expires, datetime.now(UTC))
    response = api.request("POST", _keys_path(user), wanted)
    key = decode_response(responses.AccessKeyPair, response)
    if (name and not key.name) or (expires is not None and key.expires_s is None):
        # An older node ignores these fields, and a key that should expire must not stay valid.
        api.request("DELETE", f"{_keys_path(user)}/{quote_path_segment(key.access_key)}")
        raise RequestFailed("this node does not support --name and --expires; upgrade it first")
    if as_json:
        print_json(response)
        return
    print_line(f"access key  {key.access_key}")
    print_line(f"secret key  {key.secret_key}")
    if expires is not None:
        print_line(f"expires     {_format_time(key.expires_s)}")


def _remove_access_key(
    api: AdminApi, user: User, access_key: Annotated[str, typer.Argument(help="Access key ID.")]
) -> None:
    """Remove an access key of a user."""
    api.request("DELETE", f"{_keys_path(user)}/{quote_path_segment(access_key)}")
    print_line(f"removed access key {access_key}")


def parse_expiry(text: str, now: datetime) -> int:
    """Returns the Unix time of a duration from `now` or of an ISO 8601 time. Raises ConfigError."""
    try:
        if duration := re.fullmatch(r"(\d+)([smhd])", text):
            end = now + timedelta(seconds=int(duration[1]) * _UNIT_SECONDS[duration[2]])
        else:
            end = datetime.fromisoformat(text)
    except (ValueError, OverflowError):
        raise ConfigError(
            f"--expires {text!r}: expected a duration such as 12h or 90d, or a date such as 2030-01-31"
        ) from None
    end = end if end.tzinfo else end.replace(tzinfo=UTC)
    if end <= now:
        raise ConfigError(f"--expires {text!r} is not in the future")
    return int(end.timestamp())


def _keys_path(user: str) -> str:
    return f"/users/{quote_path_segment(user)}/keys"


def _format_time(seconds: float | None) -> str:
    if seconds is None:
        return "never"
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M UTC")


COMMANDS: dict[str, Command] = {
    "list": _list_access_keys,
    "create": _create_access_key,
    "delete": _remove_access_key,
}
