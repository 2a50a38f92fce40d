"""A second drive dies during a rebuild. The replaced drive and its successor together then hold every object."""

from __future__ import annotations

import random
import re
import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest
from msgspec.structs import replace as change

from node.base.errors import ConfigError
from node.base.protocol.record import catalog_key
from node.cli.salvage import salvage_drive
from node.cluster.drives.format_file import decode_format, encode_format
from node.storage_engine import folder_files
from node.storage_engine.catalog import row_format
from node.storage_engine.salvage.procedure import salvage_from_predecessor
from node.storage_engine.salvage.recovered_rows import scan_kind
from node.storage_engine.salvage.retired_shards import read_shard
from node.storage_engine.salvage.slot_merge import open_catalog
from tests.contract.storage_engine.damaged_drive import read_files
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, until

BUCKET = {"Bucket": "data"}
SIZES = (0, 100, 20_000, 900_000)
MERGING, COPYING = "Merging rows of the old catalog", "Checking shard files"


def read_id(drive: Path) -> bytes:
    return folder_files.parse_drive_id(folder_files.read_format(str(drive)))


def undo_rebuild_of(drive: Path, names: list[str]) -> None:
    with open_catalog(drive, read_id(drive)) as catalog:
        catalog.put_with_checksum(row_format.ROW_REBUILDING, b"")
        for key in (catalog_key("data", name) for name in names):
            (entry,) = catalog.load_key_state(key).entries
            catalog.release_inline_shard(key, entry.epoch, entry.payload.shard)
            catalog.apply_refcount_changes(catalog.compute_refcount_changes(None, [entry]))
            catalog.delete(row_format.REGISTER + key)
        for data_id in catalog.unlinks:
            Path(folder_files.shard_file_path(str(drive), data_id)).unlink()


def forget_commits_of(drive: Path, names: list[str]) -> None:
    """A drive that is pulled loses the newest commit marks, which are not synced."""
    with open_catalog(drive, read_id(drive)) as catalog:
        for key in (catalog_key("data", name) for name in names):
            register = catalog.load_key_state(key)
            catalog.store_in_doubt_write(key, register, register.entries[-1].epoch)


def check_other_histories_are_refused(new: Path, old: Path) -> None:
    file, before = old / "format.json", read_files(new)
    original = file.read_bytes()
    own = decode_format(original)
    started = own.lineage.add_start(bytes(6))
    used_elsewhere = change(started, confirmed=started.starts[-1])
    for other in (change(own, cluster_id="ab" * 16), change(own, lineage=used_elsewhere)):
        file.write_bytes(encode_format(other))
        for last_copy in (False, True):
            with pytest.raises(ConfigError, match="another store, or from a copy"):
                salvage_drive(new, last_copy, old)
    file.write_bytes(original)
    assert read_files(new) == before


def read_state(drive: Path) -> tuple[bool, object]:
    """Returns whether the drive is still rebuilding, and its records, reference counts and shards."""
    with open_catalog(drive, read_id(drive)) as catalog:
        entries = {
            (row, each.record): read_shard(drive, row[1:] + each.epoch, each.shard)
            for row, value in scan_kind(catalog.engine, row_format.REGISTER)
            for each in row_format.decode_register(row, value).entries
        }
        files = {
            (row, value): file.exists() and file.read_bytes()
            for row, value in scan_kind(catalog.engine, row_format.DATA)
            for file in [Path(folder_files.shard_file_path(str(drive), row[1:]))]
        }
        return catalog.rebuilding, (entries, files)


def check_interruptions(new: Path, old: Path, trial: Path) -> None:
    """Interrupts a salvage at a later step each time. It must end like one that ran through."""
    steps_left, interrupted = -1, set[str]()

    def progress(step: str, _done: int, _total: int) -> None:
        nonlocal steps_left
        steps_left -= step in (MERGING, COPYING)
        if not steps_left:
            interrupted.add(step)
            raise KeyboardInterrupt

    whole, pieces = (shutil.copytree(new, trial / name) for name in ("whole", "pieces"))
    assert salvage_from_predecessor(whole, old, progress, last_copy=True).has_ended_rebuild
    for attempt in count(1):
        steps_left = 3 * attempt
        with suppress(KeyboardInterrupt):
            salvage_from_predecessor(pieces, old, progress, last_copy=True)
            break
        assert read_state(pieces)[0]
    assert interrupted == {MERGING, COPYING}
    assert read_state(pieces) == read_state(whole)


@pytest.mark.light
@pytest.mark.ci_cases("3-whole")
@pytest.mark.parametrize("is_interrupted", [False, True], ids=["whole", "interrupted"])
@pytest.mark.parametrize("drives", [2, 3])
def test_the_command_that_status_names_keeps_newer_writes_and_deletions(
    drives: int, is_interrupted: bool
) -> None:
    with Servers() as servers:
        node, bodies, rng = Holdfast(servers, drives=drives), dict[str, bytes](), random.Random(1)
        dead, new = node.dir / "disk1", node.dir / "disk2"

        def put(prefix: str) -> list[str]:
            added = {f"{prefix}{size}": rng.randbytes(size) for size in SIZES}
            for key, body in added.items():
                node.s3.put_object(**BUCKET, Key=key, Body=body)
            bodies.update(added)
            return list(added)

        def replace(drive: Path) -> None:
            name = f"{node.env['HOLDFAST_NODE']}{drive}"
            until(
                "the drive",
                lambda: "can reappear" in node.command("drive", "accept", name, code=None),
            )
            until("the rebuild", lambda: "are healthy" in node.command("heal", "--scan", code=None))

        node.s3.create_bucket(**BUCKET)
        kept, recent, deleted, _ = map(put, ("kept", "recent", "deleted", "changed"))
        assert "nothing was given up" in node.command(
            "heal", "give-up", "--records", "--yes", code=None
        )
        node.stop()
        old = new.rename(node.dir / "old")
        new.mkdir()
        node.launch()
        replace(new)
        put("changed")
        for key in deleted:
            node.s3.delete_object(**BUCKET, Key=key)
            del bodies[key]
        node.stop()
        undo_rebuild_of(new, kept + recent)
        forget_commits_of(old, recent)
        shutil.rmtree(dead)
        old = old.rename(dead)

        node.launch()
        pattern = r"`holdfast (drive salvage \S+ --from [^`]+)`"
        found = until(
            "the remedy", lambda: re.search(pattern, node.command("status", "--json", code=None))
        )
        node.stop()
        words, before = found[1].split(), read_files(old)
        assert words[-1] in node.command(*words[:-1], code=1)
        check_other_histories_are_refused(new, old)
        if is_interrupted:
            check_interruptions(new, old, node.dir / "trial")
        for restored in (6, 0):
            assert f"restored: {restored}.\n" in node.command(*words)
        assert read_files(old) == before

        shutil.rmtree(old)
        dead.mkdir()
        node.launch()
        replace(dead)
        listed = (each["Key"] for each in node.s3.list_objects_v2(**BUCKET)["Contents"])
        assert {k: node.s3.get_object(**BUCKET, Key=k)["Body"].read() for k in listed} == bodies
