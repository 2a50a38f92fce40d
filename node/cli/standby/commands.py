"""Registers the standby commands, and implements those that set up, show and end the link."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from node.base.config import text_files
from node.base.errors import ConfigError
from node.base.model.quantities import format_count
from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    print_json,
)
from node.cli.arguments import duration_option
from node.cli.client import RequestFailed, decode_response
from node.cli.standby.promote import promote
from node.cli.standby.requests import Yes, confirm, format_time, read_status, send_command
from node.cli.standby.unsent import name_entry, show_unsent
from node.cli.standby.waiting import DEFAULT_TIMEOUT_S, wait_for, wait_until_caught_up
from node.cli.terminal_output import print_line

_UNSENT_NAMES = 5
_WAIT_HELP = "First wait until the standby has every write that is older than this command."
_CHECK_HELP = "Exit with code 1 unless a complete standby is following and you have nothing to do."
Timeout = Annotated[
    int,
    duration_option(help="Stop waiting after this time, with exit code 1.", plain_unit="s"),
]
OwnUrls = Annotated[
    list[str] | None,
    typer.Option(
        "--url",
        metavar="URL",
        show_default=False,
        help="S3 endpoint at which the other store reaches this one. Repeat it for several nodes. "
        "Default: HOLDFAST_S3_URL, or this store's own addresses.",
    ),
]


def _show_standby(
    api: AdminApi,
    context: typer.Context,
    wait: Annotated[bool, typer.Option("--wait", help=_WAIT_HELP)] = False,
    timeout: Timeout = DEFAULT_TIMEOUT_S,
    check: Annotated[bool, typer.Option("--check", help=_CHECK_HELP)] = False,
    as_json: AsJson = False,
) -> None:
    """Keep a second store that can take over from this one.

    The standby is a read-only copy of all objects, users and settings, which follows the primary store. Without a
    command, this shows the link between the two, and how far the standby is behind.
    """
    if context.invoked_subcommand is not None:
        if api.endpoint or api.console or wait or check or as_json or timeout != DEFAULT_TIMEOUT_S:
            raise typer.BadParameter(f"put the options after `{context.invoked_subcommand}`")
        return
    if wait:
        wait_until_caught_up(api, read_status(api), timeout)
    response = api.request("GET", "/standby")
    status = decode_response(responses.Standby, response)
    if as_json:
        print_json(response)
    else:
        _print_status(api, status)
    if check and (status.lag_s is None or status.actions or status.error or status.contact_error):
        raise typer.Exit(1)


def _print_status(api: AdminApi, status: responses.Standby) -> None:
    print_line(status.summary)
    for label, text in status.details:
        print_line(f"  {label:<13} {text}")
    for name in _fetch_unsent_names(api, status.own_unsent):
        print_line(f"  {'':<13} {name}")
    for action in status.actions:
        print_line(f"  ! {action}")
    if status.role is None:
        print_line("To set one up, run `holdfast standby invite`.")


def _fetch_unsent_names(api: AdminApi, count: int) -> list[str]:
    if not count:
        return []
    try:
        query = (("limit", str(_UNSENT_NAMES)),)
        page = api.fetch(responses.UnsentWrites, "GET", "/standby/unsent", query=query)
    except RequestFailed as error:
        if error.status != 403:  # only root may see the names
            raise
        return []
    names = [name_entry(each) for each in page.entries]
    return names + ([f"and {count - len(names):,} more"] if count > len(names) else [])


def _invite(api: AdminApi, urls: OwnUrls = None, as_json: AsJson = False) -> None:
    """Print a token for setting up a standby of this store.

    Only the root user can do this. The token gives its holder all data and all keys. A new invitation revokes the
    previous one. If the output is not a terminal, it is only the token.
    """
    response = send_command(api, "POST", "/invite", {"urls": urls or []})
    if as_json:
        print_json(response)
        return
    found, is_piped = (
        decode_response(responses.StandbyInvitation, response),
        not sys.stdout.isatty(),
    )
    if is_piped:
        print_line(found.token)
    for line in (
        "On a new, empty store, run:",
        "",
        f"  holdfast standby follow {'TOKEN' if is_piped else found.token}",
        "",
        f"The token works once, until {format_time(found.expires_s)}. Keep it secret: it opens all data and keys.",
    ):
        print_line(line, err=is_piped)


def _follow(
    api: AdminApi,
    token: Annotated[
        str, typer.Argument(help="From `holdfast standby invite`, or `-` for standard input.")
    ],
    urls: OwnUrls = None,
) -> None:
    """Make this empty store the standby of another.

    It becomes a read-only copy of the store that printed the token. Only the root user can do this.
    """
    try:
        token = text_files.read_stdin() if token == "-" else token
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot read the token: {error}") from error
    try:
        response = send_command(
            api, "POST", "/follow", {"token": token.strip(), "urls": urls or []}
        )
    except RequestFailed as error:
        if error.code != "ServiceUnavailable":
            raise
        # The usual advice, to wait, does not help with a wrong address or certificate of the primary.
        raise RequestFailed(
            f"{error.reason.removesuffix('.')} ({error.code})", error.status
        ) from error
    print_line(decode_response(responses.Standby, response).summary)
    print_line(
        "It copies in the background. `holdfast standby --wait` returns when it has everything."
    )


def _verify(api: AdminApi, timeout: Timeout = DEFAULT_TIMEOUT_S) -> None:
    """Compare both stores now, and correct the standby.

    Run it on either store. It compares their listings, and waits for the result.
    The comparison continues if you interrupt this command.
    """
    before = decode_response(responses.Standby, send_command(api, "POST", "/verify"))

    def has_ended(status: responses.Standby) -> bool:
        return status.verification is not None and status.verification.started_s >= before.now_s

    status = wait_for(api, before, has_ended, timeout)
    found = status.verification
    assert found is not None
    outcome = "the standby lacks none" if status.retained else "none differed"
    if found.corrected:
        outcome = (
            f"{found.corrected:,} differed or were being written, and the standby has copied them"
        )
    print_line(f"Compared {format_count(found.keys, 'key')}: {outcome}.")
    if status.retained:
        print_line(f"It keeps {dict(status.details)['retained']}.")


def _set_address(
    api: AdminApi,
    urls: Annotated[list[str], typer.Argument(metavar="URL...", help="Its S3 endpoints.")],
) -> None:
    """Tell this store the new address of the other store. Only the root user can do this."""
    status = decode_response(
        responses.Standby, send_command(api, "PUT", "/address", {"urls": urls})
    )
    print_line(f"This store now reaches the other one at {', '.join(status.peer_urls)}.")


def _remove(api: AdminApi, yes: Yes = False) -> None:
    """End the link, or withdraw an invitation. Run it on the primary. Only the root user can do this.

    No data is deleted. The standby stays read-only until you promote it and run this command there too.
    """
    status = read_status(api)
    if status.role is None:
        print_line("This store has no standby, so there is nothing to do.")
        return
    if status.role != "standby" and not status.invitation_expires_s:
        print_line(status.summary)
        print_line("Without the link, nothing more is copied. A new standby must start empty.")
        confirm("End the link?", yes)
    send_command(api, "DELETE", "")  # a standby refuses, and says what to do
    print_line("This store has no standby now.")


COMMANDS: dict[str, Command] = {
    "": _show_standby,
    "invite": _invite,
    "follow": _follow,
    "verify": _verify,
    "promote": promote,
    "unsent": show_unsent,
    "address": _set_address,
    "remove": _remove,
}
