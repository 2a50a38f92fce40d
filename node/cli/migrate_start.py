"""`holdfast migrate plan` and `start`: checks the source's buckets and creates their migrations."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, print_json, quote_path_segment
from node.cli.client import RequestFailed, decode_response
from node.cli.migrate_restore import find_remote_copies
from node.cli.terminal_output import make_plain_console, print_line

Source = Annotated[
    str, typer.Argument(help="Name of the remote target in HOLDFAST_REPLICATION_TARGETS.")
]
Buckets = Annotated[
    list[str] | None, typer.Argument(metavar="[BUCKET]...", help="Source buckets. Default: all.")
]
Into = Annotated[
    str, typer.Option(help="Name of the destination bucket. Requires a single source bucket.")
]
AcceptLoss = Annotated[
    list[str] | None,
    typer.Option(
        "--accept-loss",
        metavar="NAME",
        help="Do not fail because NAME is lost or differs between the two sides. `plan`, `verify`, `reclaim` and "
        "`finish` print the names. May be repeated.",
    ),
]


def plan_migration(
    api: AdminApi, source: Source, buckets: Buckets = None, as_json: AsJson = False
) -> None:
    """Show which settings would be copied, and which lost.

    It changes nothing. Exits with code 1 if a setting would be lost.
    """
    sent = [
        _fetch_plan(api, source, name, "") for name in _select_source_buckets(api, source, buckets)
    ]
    plans = decode_response(list[responses.MigrationPlan], sent)
    if as_json:
        print_json({"buckets": sent})
    else:
        _print_plans(plans)
    raise typer.Exit(1 if any(one.lost for one in plans) else 0)


def start_migration(
    api: AdminApi,
    source: Source,
    buckets: Buckets = None,
    into: Into = "",
    accept_loss: AcceptLoss = None,
    accept: Annotated[
        bool,
        typer.Option(
            "--accept",
            help="Like --accept-loss for every setting that cannot be copied, except versioning, object lock and "
            "encryption: those must be named with --accept-loss.",
        ),
    ] = False,
    paused: Annotated[
        bool,
        typer.Option(
            "--paused",
            help="Copy nothing until `switch` or `resume`. Reads are served from the source, so clients can be "
            "redirected at any time without seeing outdated objects.",
        ),
    ] = False,
    objects_only: Annotated[
        bool,
        typer.Option(
            "--objects-only",
            help="Fill the buckets that `holdfast backup restore` created, and keep their owners and settings. "
            "Their lifecycle rules wait for `finish`. Requires root.",
        ),
    ] = False,
) -> None:
    """Create the buckets here, and start copying. Applications can use them immediately.

    Objects that have not been copied yet are read from the source. All buckets are checked first. Nothing starts
    if a check fails, or if a setting cannot be copied and neither --accept-loss nor --accept covers that setting.
    """
    if objects_only and not buckets and not into:
        pairs = find_remote_copies(
            api, source, partial(_fetch_plan, api, source, objects_only=True)
        )
    else:
        pairs = [(name, into) for name in _select_source_buckets(api, source, buckets)]
        if into and len(pairs) != 1:
            raise typer.BadParameter("--into requires exactly one bucket")
    start_buckets(
        api, source, pairs, accept_loss, accept=accept, paused=paused, objects_only=objects_only
    )


def start_buckets(
    api: AdminApi,
    source: str,
    pairs: list[tuple[str, str]],
    accept_loss: list[str] | None,
    *,
    accept: bool = False,
    paused: bool = False,
    adopted: Mapping[str, float] | None = None,
    objects_only: bool = False,
) -> None:
    """Starts a migration of each bucket, or of none if a check fails. A pair is its name there and here ("": same).

    `adopted` has the creation times of buckets that keep their identity and owner.
    """
    mode = {"keep_owner": adopted is not None, "objects_only": objects_only}
    sent = [_fetch_plan(api, source, name, into, **mode) for name, into in pairs]
    plans = decode_response(list[responses.MigrationPlan], sent)
    _print_plans(plans)
    accepted = split_accept_loss_options(accept_loss)
    refused = {
        loss.name: None
        for one in plans
        for loss in _list_unmigrated_settings(one)
        if loss.name not in accepted and (loss.critical or not accept)
    }
    if refused:
        options = " ".join(f"--accept-loss {name}" if name else "--accept" for name in refused)
        raise RequestFailed(f"nothing was started. To start without these settings, add: {options}")
    for name, into in pairs:
        body: dict[str, object] = {"target": source, "bucket": name, "into": into, **mode}
        if adopted is not None:
            body["created_s"] = adopted[name]
        consent = {"accept": accept, "accept_losses": accepted}
        begun = api.fetch(
            responses.Migration, "POST", "/migrations", body | consent | {"paused": paused}
        )
        doing = "paused, reading" if begun.state == "paused" else "copying"
        print_line(f"{begun.bucket}: {doing} from {begun.source}")
    if pairs:
        print_line("To follow the progress, run `holdfast migrate status`.")


def split_accept_loss_options(options: list[str] | None) -> list[str]:
    return [name.strip() for option in options or () for name in option.split(",")]


def _list_unmigrated_settings(
    plan: responses.MigrationPlan,
) -> Sequence[responses.UnmigratedSetting]:
    """Returns the settings that would be lost. A node of an earlier version reports them without names."""
    unnamed = [responses.UnmigratedSetting(name="", text=text) for text in plan.lost]
    return plan.losses or unnamed


def _select_source_buckets(api: AdminApi, source: str, buckets: list[str] | None) -> list[str]:
    if buckets:
        return buckets
    found = api.fetch(
        responses.SourceBuckets, "GET", f"/migrations/sources/{quote_path_segment(source)}"
    )
    names = list(found.buckets)
    if not names:
        raise RequestFailed(f"{source} lists no buckets for its access key")
    return names


def _fetch_plan(api: AdminApi, source: str, bucket: str, into: str, **mode: bool) -> object:
    body = {"target": source, "bucket": bucket, "into": into, **mode}
    return api.request("POST", "/migrations/plan", body)


def _print_plans(plans: Sequence[responses.MigrationPlan]) -> None:
    terminal = make_plain_console()
    for one in plans:
        what = "all versions" if one.versioned else "objects"
        settings = f"; settings: {', '.join(one.carried)}" if one.carried else ""
        terminal.print(f"{one.source} -> {one.bucket}: {what}{settings}")
        for loss in _list_unmigrated_settings(one):
            option = f" (--accept-loss {loss.name})" if loss.name else ""
            terminal.print(f"  not carried over: {loss.text}{option}")
