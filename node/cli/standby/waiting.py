"""Waits for the standby. The stores do the work, so an interrupted command needs no cleanup."""

from __future__ import annotations

import time
from collections.abc import Callable

from node.base.model.quantities import format_count, format_duration
from node.cli import responses
from node.cli.admin_requests import AdminApi
from node.cli.client import RequestFailed
from node.cli.standby.requests import read_status
from node.cli.terminal_output import print_line

DEFAULT_TIMEOUT_S = 3600
POLL_S = 0.25
FAULT_TIMEOUT_S = 30.0  # a command stops waiting if a fault prevents all progress for this long
_PRINT_INTERVAL_S = 5.0


def wait_until_caught_up(
    api: AdminApi, status: responses.Standby, timeout_s: float
) -> responses.Standby:
    """Returns once the standby has every write that was acknowledged before `status` was read."""
    return wait_for(api, status, lambda now: now.complete_until_s >= status.now_s, timeout_s)


def wait_for(
    api: AdminApi,
    status: responses.Standby,
    is_done: Callable[[responses.Standby], bool],
    timeout_s: float,
) -> responses.Standby:
    """Polls until `is_done`, and prints progress. Raises RequestFailed with the reason for giving up."""
    began = printed_at = healthy_at = time.monotonic()
    fault = printed = ""
    while not is_done(status):
        _require_following(status)
        now, fault = time.monotonic(), fault or _describe_fault(status)
        if not fault:
            healthy_at = now
        elif now - healthy_at > FAULT_TIMEOUT_S:
            raise RequestFailed(fault)
        progress = fault or _describe_progress(status)
        if now - began > timeout_s:
            waited = format_duration(timeout_s)
            raise RequestFailed(
                f"stopped waiting after {waited}, but the stores continue: {progress}"
            )
        if progress != printed and now - printed_at >= _PRINT_INTERVAL_S:
            print_line(f"  waiting: {progress}", err=True)
            printed, printed_at = progress, now
        time.sleep(POLL_S)
        try:
            before, status, fault = status, read_status(api), ""
        except RequestFailed as error:
            if 0 < error.status < 500:
                raise
            fault = str(error)  # the node may be restarting
            continue
        if (
            status.compared_keys > before.compared_keys
            or status.waiting_changes < before.waiting_changes
        ):
            healthy_at = now
    return status


def _require_following(status: responses.Standby) -> None:
    if status.role is None:
        raise RequestFailed("this store has no standby; `holdfast standby invite` sets one up")
    if status.stopped:
        raise RequestFailed(status.actions[-1] if status.actions else status.error)


def _describe_fault(status: responses.Standby) -> str:
    if status.invitation_expires_s:
        return "no store has accepted the invitation with `holdfast standby follow`"
    if status.contact_error:
        return f"the link is down: {status.contact_error}"
    return f"the standby cannot copy: {status.error}" if status.error else ""


def _describe_progress(status: responses.Standby) -> str:
    parts = [
        "not complete yet" if status.lag_s is None else f"{format_duration(status.lag_s)} behind"
    ]
    if status.comparing:
        parts.append(f"{format_count(status.compared_keys, 'key')} compared")
    if status.waiting_changes:
        parts.append(f"{format_count(status.waiting_changes, 'change')} to copy")
    return ", ".join(parts)
