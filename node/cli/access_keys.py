"""`holdfast key`: creates, lists and deletes access keys, for one bucket or for a user."""

from __future__ import annotations

import shlex
import sys
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from node.base.errors import ConfigError
from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    get_response_list,
    print_json,
    print_rows,
    quote_path_segment,
)
from node.cli.arguments import parse_bucket, parse_future_time
from node.cli.client import RequestFailed, decode_response
from node.cli.ldap_names import explaining_ldap_name
from node.cli.public_urls import warn_if_local
from node.cli.terminal_output import print_line

_SHOWN_ONCE = "Save the secret key now: it cannot be shown again."


# ---- create --------------------------------------------------------------------------------------------
def _create_access_key(
    api: AdminApi,
    user: Annotated[
        str, typer.Argument(help="An existing user, whose permissions the key gets.")
    ] = "",
    bucket: Annotated[
        str, typer.Option(help="The only bucket that the key may use, in place of a user.")
    ] = "",
    read_only: Annotated[
        bool, typer.Option("--read-only", help="With --bucket: allow only listing and downloading.")
    ] = False,
    name: Annotated[
        str, typer.Option(metavar="LABEL", help="A label that says what the key is for.")
    ] = "",
    expires: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="When the key stops working: a duration such as 12h or 90d, or a time such as 2030-01-31 or "
            "2030-01-31T18:00 (UTC unless it has an offset). Default: never.",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Create an access key for one bucket, or for a user.

    With --bucket, it prints settings to paste into an application. That key can list, download, upload and delete
    objects. It cannot see other buckets, change the bucket's settings or, while versioning is on, delete old versions.
    Its rights end when the bucket is deleted. The secret key is shown only once.
    """
    if bool(user) == bool(bucket):
        raise ConfigError(
            "give either a bucket or a user: `holdfast key create --bucket photos` makes a key for one bucket, "
            "and `holdfast key create alice` a key with the permissions of a user."
        )
    if read_only and user:
        raise ConfigError(
            "--read-only needs --bucket, because a user's key has all permissions of that user."
        )
    wanted: dict[str, Any] = {"name": name} if name else {}
    if expires is not None:
        wanted["expires_s"] = int(parse_future_time(expires).timestamp())
    if bucket:
        _create_bucket_key(api, parse_bucket(bucket), wanted | {"read_only": read_only}, as_json)
    else:
        _create_user_key(api, user, wanted, as_json)


def _create_user_key(api: AdminApi, user: str, wanted: dict[str, Any], as_json: bool) -> None:
    try:
        with explaining_ldap_name(api, user):
            response = api.request("POST", _keys_path(user), wanted)
    except RequestFailed as error:
        if error.code != "NoSuchUser":
            raise
        raise RequestFailed(
            f"the user {user} does not exist. Create it with `holdfast user create {shlex.quote(user)}`, or make "
            f"a key for a bucket with `holdfast key create --bucket BUCKET` ({error.code})"
        ) from error
    key = decode_response(responses.AccessKeyPair, response)
    if ("name" in wanted and not key.name) or ("expires_s" in wanted and key.expires_s is None):
        # An older node ignores these fields, and a key that should expire must not stay valid.
        api.request("DELETE", f"{_keys_path(user)}/{quote_path_segment(key.access_key)}")
        raise RequestFailed("this node does not support --name and --expires; upgrade it first")
    if as_json:
        print_json(response)
        return
    print_line(f"access key  {key.access_key}")
    print_line(f"secret key  {key.secret_key}")
    if "expires_s" in wanted:
        print_line(f"expires     {format_time(key.expires_s)}")
    print_line(_SHOWN_ONCE, err=True)


def _create_bucket_key(api: AdminApi, bucket: str, wanted: dict[str, Any], as_json: bool) -> None:
    """Only the settings go to standard output, so that it can be saved as an environment file."""
    try:
        response = api.request("POST", f"/buckets/{quote_path_segment(bucket)}/keys", wanted)
    except RequestFailed as error:
        if error.code == "NoSuchBucket":
            raise RequestFailed(
                f"the bucket {bucket} does not exist. Create it with `holdfast bucket create {bucket}` "
                f"({error.code})"
            ) from error
        if error.code == "NoSuchPage":
            raise _build_too_old_error("create a key for one bucket", "create USER") from error
        raise
    key = decode_response(responses.BucketKey, response)
    endpoint = key.endpoint.rstrip("/") or api.config.public_s3
    if as_json:
        print_json(decode_response(dict[str, object], response) | {"endpoint": endpoint})
        return
    may = "list and download" if key.read_only else "list, download, upload and delete"
    print_line(f"Created an access key that can {may} objects in {key.bucket} only.", err=True)
    if key.expires_s:
        print_line(f"It expires on {format_time(key.expires_s)}.", err=True)
    if sys.stdout.isatty() == sys.stderr.isatty():  # otherwise they do not appear below it
        print_line("Give these settings to your application:", err=True)
        print_line(err=True)
    settings = {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": key.access_key,
        "AWS_SECRET_ACCESS_KEY": key.secret_key,
        "AWS_REGION": key.region,
        "AWS_DEFAULT_REGION": key.region,
        "S3_BUCKET": key.bucket,
        "AWS_CA_BUNDLE": api.config.public_ca if endpoint.startswith("https:") else "",
    }
    for variable, value in settings.items():
        if value:
            print_line(f"{variable}={shlex.quote(value)}")
    print_line(err=True)
    print_line(_SHOWN_ONCE, err=True)
    warn_if_local(endpoint)


# ---- list ----------------------------------------------------------------------------------------------
def _list_access_keys(
    api: AdminApi,
    user: Annotated[str, typer.Argument(help="List only the keys of this user.")] = "",
    as_json: AsJson = False,
) -> None:
    """List access keys, and what each may access.

    The time of the last use is accurate to 15 minutes. The root credentials are not listed.
    """
    if not user:
        _list_all_keys(api, as_json)
    elif as_json:
        print_json(api.request("GET", _keys_path(user)))
    else:
        print_user_keys(api, user)


def print_user_keys(api: AdminApi, user: str) -> None:
    rows = [
        (
            key.access_key,
            key.enabled,
            format_time(key.created_s),
            format_time(key.used_s),
            _format_expiry(key),
            key.name,
        )
        for key in api.fetch(responses.AccessKeyList, "GET", _keys_path(user)).keys
    ]
    if rows:
        print_rows(("access key", "enabled", "created", "last used", "expires", "name"), rows)
    else:
        print_line(
            f"{user} has no access keys. Create one with `holdfast key create {shlex.quote(user)}`."
        )


def _list_all_keys(api: AdminApi, as_json: bool) -> None:
    try:
        found = [row for page in api.iter_pages("/keys") for row in get_response_list(page, "keys")]
    except RequestFailed as error:
        if error.code == "NoSuchPage":
            raise _build_too_old_error("list the keys of all users", "list USER") from error
        raise
    if as_json:
        print_json({"keys": found})
        return
    rows = [
        (
            key.access_key,
            _describe_access(key),
            format_time(key.used_s),
            _format_expiry(key),
            key.person or key.user,
            key.name,
        )
        for key in decode_response(list[responses.KeyOverview], found)
    ]
    if rows:
        print_rows(("access key", "access", "last used", "expires", "user", "name"), rows)
    else:
        print_line(
            "No access keys yet. Create one for an application with `holdfast key create --bucket BUCKET`."
        )


def print_remaining_keys(api: AdminApi, bucket: str) -> None:
    """Names the keys of a deleted bucket, if the caller may list them and the node is new enough."""
    try:
        found = [row for page in api.iter_pages("/keys") for row in get_response_list(page, "keys")]
        keys = decode_response(list[responses.KeyOverview], found)
    except RequestFailed:
        return
    if remaining := [key for key in keys if key.bucket == bucket and not key.expired]:
        if any(key.deleted_buckets is None for key in remaining):  # as from a node of 0.4.0
            print_line("Its access keys remain. To delete them, run:")
        else:
            print_line(
                "Its access keys no longer work, even for a new bucket of that name. To delete them, run:"
            )
        for key in remaining:
            print_line(f"  holdfast key delete {shlex.quote(key.access_key)}")


def _describe_access(key: responses.KeyOverview) -> str:
    if not (key.enabled and key.user_enabled):
        return f"none: the {'key' if key.user_enabled else 'user'} is disabled"
    if key.expired:
        return "none: the key has expired"
    if key.bucket in (key.deleted_buckets or ()):
        return f"none: the bucket {key.bucket} was deleted"
    if key.bucket:
        text = f"bucket {key.bucket}: {'read-only' if key.read_only else 'read and write'}"
    else:
        sources = [
            f"policy {name}" for name in (*(key.policies or ()), *(key.inline_policies or ()))
        ]
        sources += [f"group {name}" for name in key.groups or ()]
        if None in (key.policies, key.inline_policies, key.groups):
            sources.append("?")  # the caller may not read all of them
        text = ", ".join(sources) or "no policy"
        if key.deleted_buckets:
            text += f" (deleted bucket: {', '.join(key.deleted_buckets)})"
    return f"{text} (restricted)" if key.restricted else text


# ---- delete --------------------------------------------------------------------------------------------
def _delete_access_key(
    api: AdminApi,
    user: Annotated[
        str, typer.Argument(metavar="[USER]", help="The key's user. It can be left out.")
    ] = "",
    access_key: Annotated[
        str, typer.Argument(metavar="ACCESS_KEY", help="As `holdfast key list` shows it.")
    ] = "",
) -> None:
    """Delete an access key. Its objects are kept.

    The user that `key create --bucket` made for the key is deleted too, unless it was changed since.
    """
    if not access_key:
        user, access_key = "", user
    if not access_key:
        raise ConfigError("give the access key to delete. `holdfast key list` shows them.")
    segment, query = quote_path_segment(access_key), (("user", user),) if user else ()
    try:
        deleted = api.fetch(responses.DeletedKey, "DELETE", f"/keys/{segment}", query=query)
    except RequestFailed as error:
        if error.code != "NoSuchPage":
            raise
        if not user:
            raise _build_too_old_error("find a key's user", "delete USER ACCESS_KEY") from error
        api.request("DELETE", f"{_keys_path(user)}/{segment}")
        deleted = responses.DeletedKey(user=user)
    if deleted.user_deleted:
        print_line(f"Deleted the access key {access_key}, and the user that was created for it.")
    else:
        print_line(f"Deleted the access key {access_key}. Its user {deleted.user} is kept.")


def _build_too_old_error(task: str, alternative: str) -> RequestFailed:
    return RequestFailed(
        f"this node is too old to {task}. Upgrade it, or use `holdfast key {alternative}`"
    )


def _keys_path(user: str) -> str:
    return f"/users/{quote_path_segment(user)}/keys"


def _format_expiry(key: responses.AccessKeyInfo | responses.KeyOverview) -> str:
    return format_time(key.expires_s) + (" (expired)" if key.expired else "")


def format_time(seconds: float | None) -> str:
    if seconds is None:
        return "never"
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M UTC")


COMMANDS: dict[str, Command] = {
    "create": _create_access_key,
    "list": _list_access_keys,
    "delete": _delete_access_key,
}
