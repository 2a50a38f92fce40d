"""The steps of one attempt to recover: open the catalogs, copy the objects of each store, and report the gaps."""

from __future__ import annotations

import contextlib
import shutil
import sqlite3
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from node.app.recovery.copier import StoreCopier
from node.app.recovery.folders import Folder, find_folders
from node.app.recovery.ledger import LEDGER
from node.app.recovery.messages import OWN_FOLDER, Request, Summary
from node.app.recovery.report import Report
from node.app.recovery.slots import open_slot
from node.app.recovery.stores import Store, group_into_stores
from node.app.recovery.target import Target
from node.app.recovery.watch import Watch
from node.base.config.minio_names import TAKEOVER_NAME
from node.base.errors import ConfigError
from node.base.limits import MIB

_UNNAMED = "Objects may be missing that cannot be named"


def run_recovery(request: Request, watch: Watch, show: Callable[[str], None]) -> Summary:
    """Needs a target that was checked and locked. Raises ConfigError."""
    own = Path(request.target, OWN_FOLDER)
    try:
        with contextlib.ExitStack() as stack:
            shutil.rmtree(work := own / "unfinished", ignore_errors=True)
            work.mkdir(0o700, parents=True, exist_ok=True)
            stack.callback(shutil.rmtree, work, ignore_errors=True)
            return _recover(request, watch, show, Path(tempfile.mkdtemp(dir=work)), stack)
    except (OSError, sqlite3.OperationalError) as error:
        raise ConfigError(
            f"cannot write to {request.target}: {getattr(error, 'strerror', error)}. "
            "Correct that, and repeat the command to continue"
        ) from error
    except sqlite3.DatabaseError as error:
        raise ConfigError(
            f"{own / LEDGER} is damaged: delete it, and repeat the command"
        ) from error


def _recover(
    request: Request,
    watch: Watch,
    show: Callable[[str], None],
    scratch: Path,
    stack: contextlib.ExitStack,
) -> Summary:
    report = stack.enter_context(contextlib.closing(Report(scratch, show)))
    summary, root = report.summary, Path(request.target)
    warn = summary.warnings.append
    folders, slots = find_folders(request.drives, watch, warn), []
    if not any(folder.is_slot for folder in folders):
        raise ConfigError("\n".join(("no drive can be read", *summary.warnings)))
    for folder in (each for each in folders if each.is_slot):
        show(f"Opening {folder.path}...")
        if slot := open_slot(folder, scratch, watch, stack, warn):
            slots.append(slot)
    stores = group_into_stores(slots, folders)
    if not stores or (summary.warnings and not all(store.layout for store in stores)):
        summary.gaps.append(f"some drives are unreadable, and the layout is unknown. {_UNNAMED}")
    if len(stores) > 1:
        warn(f"the drives are from {len(stores)} stores: the manifest has each object's cluster_id")
    target = stack.enter_context(contextlib.closing(Target(root, scratch, report.add)))
    show("Listing objects..." if request.is_listing else "Copying objects...")
    has_bucket = False
    try:
        for store in stores:
            has_bucket |= StoreCopier(request, store, folders, watch, target, report, stack).run()
            _report_state(store, summary)
            _report_takeover(store, folders, watch, summary)
    finally:
        target.finish_batch()  # even a full target keeps what is complete
    if request.bucket and not (has_bucket or summary.counts):
        summary.gaps.append(f"these drives have no bucket {request.bucket}")
    report.publish(root / OWN_FOLDER)
    if not request.is_listing:
        target.sync()
    return summary


def _report_state(store: Store, summary: Summary) -> None:
    for slot in store.slots:
        if slot.is_damaged and not slot.folder.is_set_aside:
            text = f"the catalog of {slot.folder.path} is damaged, and was read as far as possible"
            if store.layout and not store.is_diverged:
                summary.warnings.append(text)
            else:
                summary.gaps.append(f"{text}. {_UNNAMED}")
    for text, has_quorum in store.describe_incomplete_sets():
        if has_quorum:
            summary.warnings.append(text)
        else:
            summary.gaps.append(f"{text}. {_UNNAMED}")
    if store.layout is None:
        summary.warnings.append("without format.json, a missing erasure set cannot be detected")
    if store.is_diverged:
        summary.warnings.append(
            "copies of this store may have been used separately. Their objects were merged, so "
            "some that one copy has deleted may be among them"
        )


def _report_takeover(
    store: Store, folders: Sequence[Folder], watch: Watch, summary: Summary
) -> None:
    states = []
    for folder in folders:
        if TAKEOVER_NAME in folder.names and folder.cluster_id == store.cluster_id:
            from node.migration.minio_drives.state import TakeoverState  # slow, and rarely needed

            with contextlib.suppress(ValueError):
                data = watch.read(f"{folder.path}/{TAKEOVER_NAME}", 4 * MIB)
                states.append(msgspec.json.decode(data, type=TakeoverState))
    if states and not max(states, key=lambda state: state.revision).has_ended:
        summary.gaps.append(
            "the takeover from MinIO has not ended. Objects that are only in MinIO's folders were not read"
        )
