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
    from node.storage_engine.salvage.procedure import Summary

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
            help="Instead, copy the data that a finished rebuild could not restore from the "
            "replaced drive, mounted at OLD, or from PATH/retired. OLD is only read.",
        ),
    ] = None,
) -> None:
    """Recover the damaged or lost metadata database (catalog) of a drive without parity. Stop the node first.

    The damaged files are moved to salvaged/ on the drive, and stay there until you delete them.

    It is safe to interrupt the command and to run it again.

    Exits with code 1 if the drive works again but something may be missing, and with code 2 if it was not salvaged.
    """
    from node.storage_engine.salvage import procedure, switch  # loads RocksDB

    umask = os.umask(0o077)
    try:
        if old is not None:
            restored, missing = procedure.salvage_from_predecessor(
                path.absolute(), old.absolute(), _ProgressLines()
            )
            print_line(f"Shards restored: {restored:,}. Still missing: {missing:,}.")
            print_line("Start the node, and run `holdfast heal --scan`.")
            raise typer.Exit(1 if missing else 0)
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
                    "The other slots can serve: start the node, and see `holdfast status`"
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
        start += " and accept the drive with `holdfast drive accept NODE:PATH`"
    folders = " and ".join(str(folder) for _, folder in results)
    print_line(f"{start}. When you have checked your data, delete the originals in {folders}.")
    if any(each.losses or not (each.is_exact or each.is_emptied) for each, _ in results):
        raise typer.Exit(1)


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
