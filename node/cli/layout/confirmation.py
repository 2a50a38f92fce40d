"""Runs a layout change: prints its plan, asks for confirmation, and applies that plan."""

from __future__ import annotations

import sys
from dataclasses import dataclass, replace
from typing import NoReturn

import typer

from node.base.limits import LAYOUT_REQUEST_TIMEOUT_S
from node.base.model.single_node import omit_single_node
from node.cli import responses
from node.cli.admin_requests import AdminApi, print_json
from node.cli.client import TIMEOUT_S, AdminClient, RequestFailed, decode_response
from node.cli.layout.output import format_plan, print_summary
from node.cli.layout.progress import LayoutWatcher
from node.cli.terminal_output import print_line

_MAX_PLANS = 3  # a plan is outdated if the layout changes before it is confirmed


@dataclass(frozen=True, slots=True)
class ChangeOptions:
    yes: bool
    wait: bool
    dry_run: bool
    as_json: bool
    weaker: bool = False


def run_change(api: AdminApi, route: str, body: dict[str, object], options: ChangeOptions) -> None:
    config = api.config
    client = AdminClient(replace(config, timeout_s=LAYOUT_REQUEST_TIMEOUT_S + TIMEOUT_S))
    watcher = LayoutWatcher(config) if options.wait and not options.dry_run else None
    response = _plan_and_apply(client, f"/admin/v1/layout/{route}", body, options)
    plan = decode_response(responses.LayoutPlan, response)
    if options.as_json:
        print_json(response)
    elif plan.applied:
        follow = (
            "Ctrl-C does not cancel it."
            if watcher
            else "To follow it, run `holdfast layout --wait`."
        )
        print_line(f"The change has started, and runs in the background. {follow}")
    if watcher:
        layout = decode_response(responses.Layout, watcher.wait(plan.revision))
        if not options.as_json:
            if plan.applied:
                print_line("The change is complete. This is the layout now:")
            print_summary(layout)
        if body.get("lost") and layout.lost:
            lost = omit_single_node(", ".join(layout.lost), (node.id for node in layout.nodes))
            print_line(
                f"Redundancy is not restored: no other drive can take the data of {lost}. "
                "Add one with `holdfast drive add`.",
                err=True,
            )
            raise typer.Exit(1)


def _plan_and_apply(
    client: AdminClient, path: str, body: dict[str, object], options: ChangeOptions
) -> object:
    """Returns the last plan as the node sent it."""
    for _ in range(_MAX_PLANS):
        response = client.request("POST", path, body=body)
        plan = decode_response(responses.LayoutPlan, response)
        for line in format_plan(plan) if plan.steps else ["There is nothing to change."]:
            print_line(line, err=options.as_json)
        if options.dry_run and plan.steps:
            print_line("Nothing was changed, because of --dry-run.", err=options.as_json)
        if options.dry_run or not plan.steps:
            return response
        _require_confirmation(plan, options)
        try:
            confirmed = body | {"confirm": plan.id, "weaker": options.weaker}
            return client.request("POST", path, body=confirmed)
        except RequestFailed as error:
            if not 400 <= error.status < 500:
                raise RequestFailed(
                    f"{error}. The change may still take effect: check `holdfast layout`"
                ) from error
            if error.status != 409:
                raise
            print_line("The layout has changed meanwhile, so that plan was not applied.", err=True)
    raise RequestFailed("the layout keeps changing: run `holdfast layout --wait`, and try again")


def _require_confirmation(plan: responses.LayoutPlan, options: ChangeOptions) -> None:
    if plan.weaker and not options.weaker:
        _refuse("Your objects would have less redundancy than now. To accept that, add --weaker.")
    if options.yes:
        return
    if not sys.stdin.isatty():
        _refuse("To confirm, add --yes.")
    typer.confirm("Apply this plan?", abort=True, err=True)


def _refuse(remedy: str) -> NoReturn:
    print_line(f"Nothing was changed. {remedy}", err=True)
    raise typer.Exit(1)
