"""Implements `holdfast drive salvage`, which works on a drive's files instead of calling a node."""

from __future__ import annotations

import json
import math
import os
import time
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from node.base.errors import ConfigError
from node.base.limits import MIB
from node.cli.terminal_output import print_line

if TYPE_CHECKING:
    from node.storage_engine.salvage.procedure import Restoration, Summary

_PROGRESS_EVERY_S = 2.0
_LOSSES_SHOWN = 20


class _ProgressLines:
    """Prints a line when a step begins, and then every few seconds."""

    def __init__(self) -> None:
        self._step = ""
        self._next_s = 0.0

    def __call__(self, step: str, done: int, total: int) -> None:
        if step != self._step:
            print_line(f"{step}...", err=True)
        elif time.monotonic() >= self._next_s:
            print_line(f"  {done:,} of {total:,}" if total else f"  {done:,}", err=True)
        else:
            return
        self._step, self._next_s = step, time.monotonic() + _PROGRESS_EVERY_S


def salvage_drive(
    path: Annotated[Path, typer.Argument(help="The drive's folder.", show_default=False)],
    last_copy: Annotated[
        bool,
        typer.Option(
            "--last-copy",
            help="Salvage a drive of a set with parity, because too few others remain to rebuild it.",
        ),
    ] = False,
    old: Annotated[
        Path | None,
        typer.Option(
            "--from",
            metavar="OLD",
            help="Instead, copy the data that a rebuild could not restore from the "
            "replaced drive, mounted at OLD, or from PATH/retired. OLD is only read. "
            "With --last-copy, this also completes a rebuild that lacks drives.",
        ),
    ] = None,
) -> None:
    """Repair a damaged drive that has no redundancy.

    Stop the node first. This recovers the drive's damaged or lost metadata database (its catalog).

    The damaged files are moved to salvaged/ on the drive, and stay there until you delete them.

    It is safe to interrupt the command and to run it again.

    Exits with code 1 if the drive works again but something may be missing, and with code 2 if it was not salvaged.
    """
    from node.storage_engine.salvage import procedure, switch  # loads RocksDB

    umask = os.umask(0o077)
    try:
        if old is not None:
            _require_same_store(path, old)
            done = procedure.salvage_from_predecessor(
                path.absolute(), old.absolute(), _ProgressLines(), last_copy=last_copy
            )
            _print_restoration(done, last_copy=last_copy)
            raise typer.Exit(1 if done.missing or done.is_rebuilding else 0)
        slots, results = procedure.list_slots(path.absolute()), []
        failures = []  # one hopeless slot must not keep the others damaged
        for slot_id in slots:
            try:
                if result := procedure.salvage_drive(
                    path.absolute(), _ProgressLines(), last_copy=last_copy, slot_id=slot_id
                ):
                    _print_summary(*result)
                    results.append(result)
            except procedure.SalvageError as error:
                failures.append(str(error))
        if failures:
            if len(failures) < len(slots):
                failures.append(
                    "The rest of the drive works: start the node, and see `holdfast status`"
                )
            raise ConfigError(". ".join(dict.fromkeys(failures)))
    except procedure.SalvageError as error:
        raise ConfigError(str(error)) from error
    finally:
        os.umask(umask)
    if not results:
        print_line(f"The catalog of {path} is intact, so there is nothing to salvage.")
        for earlier in filter(None, map(switch.find_latest_folder, slots.values())):
            print_line(f"The report of the last salvage is in {earlier}.")
        return
    start = "Start the node"
    if procedure.has_parity(path):
        start += f" and accept the drive with `holdfast drive accept {path.absolute()}`"
    folders = " and ".join(str(folder) for _, folder in results)
    print_line(f"{start}. When you have checked your data, delete the originals in {folders}.")
    if any(each.losses or not (each.is_exact or each.is_emptied) for each, _ in results):
        raise typer.Exit(1)


def _require_same_store(path: Path, old: Path) -> None:
    from node.cluster.drives.divergence import have_diverged
    from node.cluster.drives.format_file import decode_format

    try:
        own, former = (decode_format((each / "format.json").read_bytes()) for each in (path, old))
    except OSError as error:
        raise ConfigError(f"{error}: give the folders of mounted drives") from error
    if not own.is_compatible(former) or (
        own.node == former.node and have_diverged(own, former, ())
    ):
        raise ConfigError(
            f"{old} is from another store, or from a copy that has changed separately"
        )


def _print_restoration(done: Restoration, *, last_copy: bool) -> None:
    """Never says that nothing is missing, because that depends on the other drives."""
    missing = f" Still missing: at least {done.missing:,}." if done.missing else ""
    print_line(f"Shards restored: {done.restored:,}.{missing}")
    if done.is_rebuilding:
        remedy = "If too few other drives are left for it, repeat this with --last-copy"
        if last_copy:
            remedy = "The old drive is incomplete or damaged too; `holdfast recover` copies out what is left"
        print_line(f"The drive's rebuild has not ended, so more shards are missing. {remedy}.")
    if done.has_ended_rebuild:
        print_line(
            "The old drive has completed the rebuild. If it was declared lost, or replaced more than "
            "once, objects that were deleted since can reappear."
        )
    print_line(
        "Start the node. Only `holdfast heal --scan` shows whether every object is readable."
    )


def _print_summary(summary: Summary, folder: Path) -> None:
    from node.storage_engine.salvage import procedure, switch

    if summary.is_emptied:
        print_line(f"{folder.parents[1]} has parity, and will be rebuilt from the other drives.")
        return
    print_line(f"Object versions recovered: {summary.versions:,}")
    if summary.is_exact:
        print_line("The new catalog has every acknowledged write and deletion.")
    else:
        print_line(
            "The drive had no complete journal. Objects may be missing or outdated, including "
            "some that cannot be named. Deleted objects, users and access keys, and earlier "
            "bucket settings, may have returned: check them before clients connect."
        )
    if summary.losses:
        _print_losses(folder / procedure.LOSSES_NAME, summary.losses)
    if summary.unnamed_bytes:
        print_line(
            f"{folder / switch.UNNAMED} keeps {math.ceil(summary.unnamed_bytes / MIB):,} MiB of "
            "data without a name, from lost or deleted objects."
        )


def _print_losses(file: Path, count: int) -> None:
    print_line(f"Not recovered: {count:,}, all listed in {file}")
    with file.open("rb") as lines:
        for loss in map(json.loads, islice(lines, _LOSSES_SHOWN)):
            version = f" (version {loss['version_id']})" if "version_id" in loss else ""
            print_line(f"  {loss['bucket']}/{loss.get('key', '')}{version}: {loss['problem']}")
