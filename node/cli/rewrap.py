"""`holdfast encryption rewrap` and `usage`: rewrap or count the objects encrypted under a Vault master key."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, print_json
from node.cli.client import RequestFailed
from node.cli.terminal_output import print_line

KeyId = Annotated[str, typer.Argument(metavar="vault/NAME", help="The master key.")]

_ROUNDS = 3  # a version that a client moves during one pass is found by the next
_RETRY_PAUSES_S = (1.0, 2.0, 4.0)


@dataclass(slots=True)
class _KeyUsageTotals:
    newest_version: int = 0
    in_use: Counter[int] = field(default_factory=Counter)
    older_nodes: bool = False
    rewrapped: int = 0
    failed: int = 0

    @property
    def is_fully_rewrapped(self) -> bool:
        return not self.failed and self.in_use.keys() <= {self.newest_version}


def show_key_usage(api: AdminApi, name: KeyId, as_json: AsJson = False) -> None:
    """Count the objects that need each version of a Vault key. Old versions and open uploads count too."""
    totals = _scan_all_objects(api, "usage", name)
    _print_key_usage(name, totals, as_json)
    if totals.failed:
        raise typer.Exit(1)


def rewrap_objects(api: AdminApi, name: KeyId, as_json: AsJson = False) -> None:
    """Move all objects to the newest version of a Vault key. It includes open uploads, and is safe to repeat."""
    rewrapped = 0
    for _ in range(_ROUNDS):
        done = _scan_all_objects(api, "rewrap", name)
        rewrapped += done.rewrapped
        totals = _scan_all_objects(api, "usage", name)
        if totals.is_fully_rewrapped or done.failed:
            break
    totals.rewrapped, totals.failed = rewrapped, max(done.failed, totals.failed)
    if not as_json:
        print_line(f"rewrapped {rewrapped}, failed {totals.failed}")
    _print_key_usage(name, totals, as_json)
    if not totals.is_fully_rewrapped:
        print_line(f"Some objects are not under the newest version of {name}.", err=True)
        raise typer.Exit(1)


def _scan_all_objects(api: AdminApi, route: str, name: str) -> _KeyUsageTotals:
    """Prints each failure as it arrives, because there may be too many to keep."""
    total, after = _KeyUsageTotals(), None
    while True:
        step = _request_key_scan_batch(api, route, {"name": name, "after": after})
        total.newest_version, total.older_nodes = step.newest_version, step.older_nodes
        total.in_use.update(step.in_use)
        total.rewrapped += step.rewrapped
        total.failed += len(step.failures)
        for each in step.failures:
            path = f"{each.bucket}/{each.key}"
            kind = "upload" if each.is_upload else "version"
            print_line(f"{path!r}, {kind} {each.id}: {each.reason}", err=True)
        if (after := step.next) is None:
            return total


def _request_key_scan_batch(api: AdminApi, route: str, body: object) -> responses.KeyScanResult:
    """Retries a 503, so that a brief fault does not send a long pass back to its start."""
    pauses = iter(_RETRY_PAUSES_S)
    while True:
        try:
            return api.fetch(responses.KeyScanResult, "POST", f"/master-keys/{route}", body)
        except RequestFailed as error:
            pause_s = next(pauses, None)
            if error.status != HTTPStatus.SERVICE_UNAVAILABLE or pause_s is None:
                raise
            time.sleep(pause_s)


def _print_key_usage(name: str, totals: _KeyUsageTotals, as_json: bool) -> None:
    in_use = dict(sorted(totals.in_use.items()))
    safe = min([totals.newest_version, *in_use])
    if totals.older_nodes:
        print_line(
            "warning: some nodes are below feature level 4. Older nodes write under the previous key version "
            "for five minutes after a rotation, and longer while they cannot reach Vault. Upgrade them and "
            "run this again before you raise min_decryption_version.",
            err=True,
        )
    if as_json:
        print_json(
            {
                "name": name,
                "newest_version": totals.newest_version,
                "in_use": in_use,
                "safe_min_decryption_version": safe,
                "rewrapped": totals.rewrapped,
                "failed": totals.failed,
            }
        )
        return
    print_line(f"{name}: the newest version is {totals.newest_version}")
    for version, count in in_use.items():
        print_line(f"version {version}: {count} in use")
    if safe == totals.newest_version:
        print_line(f"min_decryption_version can be raised to {safe}")
    else:
        print_line(f"min_decryption_version must not exceed {safe}")
