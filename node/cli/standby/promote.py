"""`holdfast standby promote`: a planned switch, a failover or a failback."""

from __future__ import annotations

from typing import Annotated

import typer

from node.base.model.quantities import format_duration
from node.cli import responses
from node.cli.admin_requests import AdminApi
from node.cli.client import RequestFailed, decode_response
from node.cli.standby.requests import Yes, confirm, format_time, read_status, refuse, send_command
from node.cli.standby.waiting import DEFAULT_TIMEOUT_S, wait_until_caught_up
from node.cli.terminal_output import print_line

# Writes arrive during a wait, and the primary would pause until they are copied. So a long wait is repeated.
_MAX_WAITS, _SMALL_LAG_S = 5, 5.0
_NEXT = "Next: point your applications at this store. Their keys work here."
_FORCE_HELP = "Fail over although the primary responds, or although the first copy is incomplete."


def promote(
    api: AdminApi,
    yes: Yes = False,
    force: Annotated[bool, typer.Option("--force", help=_FORCE_HELP)] = False,
) -> None:
    """Make this standby the primary. Run it on the standby. Only the root user can do this.

    If the primary responds, this is a planned switch: no write is lost, and the primary becomes the standby. Otherwise
    it is a failover, and the newest writes may be missing. The command says which it is, and asks.
    """
    status = read_status(api)
    if status.role is None or status.invitation_expires_s:
        refuse("This store is not a standby. Select the standby with --endpoint.")
    if status.role != "standby":
        print_line("This store is already the primary, so there is nothing to do.")
        return
    plan = decode_response(responses.PromotionPlan, send_command(api, "POST", "/promote/plan"))
    if plan.planned and not force:
        _switch(api, plan.status, yes)
    else:
        _fail_over(api, plan, yes, force)


def _switch(api: AdminApi, status: responses.Standby, yes: bool) -> None:
    print_line(
        f"Planned switch: the primary at {_name_peer(status)} responds, so no write is lost."
    )
    print_line("It refuses writes for a few seconds, and then becomes the read-only standby.")
    _print_gaps(status)
    confirm("Make this store the primary?", yes)
    for _ in range(_MAX_WAITS):
        before, status = status, wait_until_caught_up(api, status, DEFAULT_TIMEOUT_S)
        if status.now_s - before.now_s <= _SMALL_LAG_S:
            break
    _send_promotion(api, failover=False)
    print_line(f"This store is now the primary, and {_name_peer(status)} is its standby.")
    print_line(_NEXT)


def _fail_over(api: AdminApi, plan: responses.PromotionPlan, yes: bool, force: bool) -> None:
    status = plan.status
    if plan.planned:
        print_line(
            "Failover, because of --force. The primary responds, so a planned switch would lose nothing."
        )
    else:
        print_line(
            f"Failover, because a planned switch is impossible: {plan.reason.removesuffix('.')}."
        )
    if status.lag_s is None and status.term > 1:
        print_line(
            f"This store was the primary until {format_time(status.since_s)}, and has not caught up since."
        )
        print_line(
            "Any write that the other store has accepted as the primary may be missing here."
        )
    elif status.lag_s is None:
        print_line("The first copy is not complete, so any object may be missing here.")
    else:
        when = f"{format_time(status.complete_until_s)}, {format_duration(status.lag_s)} ago"
        print_line(f"This store has every write that the primary acknowledged before {when}.")
        print_line("Later uploads, deletions and changes of users or settings may be missing.")
    _print_gaps(status)
    until = (
        ": it cannot learn of this promotion"
        if plan.unlinked
        else " until it learns of this promotion"
    )
    print_line(f"If the old primary still runs, it accepts writes{until}.")
    if plan.outdated and not force:
        refuse("To promote the older store anyway, add --force.")
    if status.lag_s is None and not force:
        refuse("To promote an incomplete copy, add --force.")
    confirm("Fail over to this store?", yes)
    _send_promotion(api, failover=True)
    print_line("This store is now the primary.")
    print_line(_NEXT)
    if plan.unlinked:
        print_line("Then run `holdfast standby remove` here, and set up a new standby.")
    else:
        print_line("Once the old primary reaches this store, it becomes the standby.")
        print_line("`holdfast standby unsent` there then lists what it had not sent.")


def _send_promotion(api: AdminApi, *, failover: bool) -> None:
    try:
        send_command(api, "POST", "/promote", {"failover": failover})
    except KeyboardInterrupt:
        print_line(
            "The promotion may still complete. `holdfast standby` shows the roles.", err=True
        )
        raise
    except RequestFailed as error:
        advice = "`holdfast standby` shows this store's role. It is safe to repeat the command"
        raise RequestFailed(f"{str(error).removesuffix('.')}. {advice}", error.status) from error


def _print_gaps(status: responses.Standby) -> None:
    for label, text in status.details:
        if label in ("not covered", "never copied"):
            print_line(f"{label.capitalize()}: {text.removesuffix('.')}.")
    if status.own_unsent:
        print_line(
            "The objects that `holdfast standby unsent` lists as kept will become ordinary objects. "
            "If you do not want them, discard them first."
        )
    if status.retained:
        print_line(
            "What `holdfast standby` lists as retained will be part of the primary again, "
            "and may hide what its keys have now."
        )


def _name_peer(status: responses.Standby) -> str:
    return status.peer_urls[0] if status.peer_urls else "the other store"
