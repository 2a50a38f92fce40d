"""No layout, reset or expiry makes a real drive delete a slot that has live records."""

from __future__ import annotations

import ast
import json
import math
import random
from pathlib import Path

import pytest

import node
from node.base.protocol import drive_ops
from node.base.protocol.unverified_slots import DeleteVerified, ListUnverified
from node.storage_engine import closed_catalog, drive_reset, folder_files, slot_guard
from node.storage_engine.shards.orphan_sweep import purge_quarantine
from tests.contract.drive_harness import DRIVE
from tests.contract.storage_engine.damaged_drive import DELETED, EMBEDDED, IN_FILE, INLINE
from tests.contract.storage_engine.slotted_drive import TOP, build_layout, prepare, slot_id

KEYS = {b"bucket\0%d" % size for size in (EMBEDDED, INLINE, IN_FILE)}


def read_kept_keys(path: Path) -> dict[bytes, set[bytes]]:
    """Returns them by slot, after everything that can expire has done so."""
    purge_quarantine(str(path), math.inf, needs_space=lambda: True)
    found: dict[bytes, set[bytes]] = {}
    for name in slot_guard.list_slots(str(path))[0]:
        keys, after = found.setdefault(bytes.fromhex(name.split("-")[1]), set()), b""
        while after is not None:
            page = slot_guard.run_op(str(path), ListUnverified(name, after))
            keys.update(each.key for each in page.records)
            after = page.next_after
    return found


@pytest.mark.ci_cases("0-drop", "1-reset", "2-rebuild", "3-two rebuilds")
@pytest.mark.parametrize("way", ["drop", "reset", "rebuild", "two rebuilds"])
@pytest.mark.parametrize("seed", range(4))
def test_exactly_the_slots_with_live_records_are_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int, way: str
) -> None:
    monkeypatch.setattr(closed_catalog, "PAGE_BYTES", 1)
    rng, live, path = random.Random(seed), {}, str(tmp_path)
    with prepare(tmp_path, [TOP, 1, 2]) as drive:
        drive.verify([TOP, 1, 2])
        for index, count in enumerate(rng.sample([0, 2, 3], 3)):
            for key in (deleted := rng.sample(sorted(KEYS), count)):
                drive.at(index).write(key, DELETED, rng)
            live[slot_id(index)] = KEYS - set(deleted)
        if way == "drop":
            drive.apply(1000, [])
    if way == "reset":
        drive_reset.release_contents(path, DRIVE, build_layout(1000, []))
    for _ in range({"rebuild": 1, "two rebuilds": 2}.get(way, 0)):
        folder_files.move_drive_data_aside(path)
        folder_files.write_format(path, build_layout(2, [], drive=b"n" * 16))
        (tmp_path / "quarantine").mkdir()
        folder_files.mark_old_data_obsolete(path)
        folder_files.quarantine_old_data(path, math.inf)
    assert read_kept_keys(tmp_path) == {slot: keys for slot, keys in live.items() if keys}
    assert slot_guard.list_slots(path)[1] == tuple(s.hex() for s in live if not live[s])


@pytest.mark.parametrize("lost", ["*", "*.[sl][so][tg]"])
def test_a_damaged_catalog_does_not_count_as_empty(tmp_path: Path, lost: str) -> None:
    with prepare(tmp_path, [TOP, 1]) as drive:
        drive.apply(2, [TOP], superseded=[1])
        for file in drive.folder(1).glob(f"catalog/{lost}"):
            file.write_bytes(b"")
        drive.apply(3, [TOP])
        (name,) = drive.check().unverified_slots
        assert drive.ask(ListUnverified(name)).is_damaged
        assert isinstance(drive.ask(DeleteVerified("../catalog")), drive_ops.Failed)
        assert drive.ask(DeleteVerified(name)) == drive_ops.Done()
        assert isinstance(drive.ask(DeleteVerified(name)), drive_ops.Failed)
        assert not drive.check().unverified_slots
        drive.verify([TOP])


@pytest.mark.parametrize("change", ["own", "foreign"])
def test_a_layout_with_another_history_offers_no_witnesses(tmp_path: Path, change: str) -> None:
    with prepare(tmp_path, [TOP]) as drive:
        for revision, serving, entry in ((2, [TOP], "own"), (3, [], change)):
            layout = json.loads(build_layout(revision, serving)) | {"history": [[2, entry]]}
            drive.ask(drive_ops.FormatWrite(json.dumps(layout).encode()))
        (name,) = drive.check().unverified_slots
        assert bool(slot_guard.run_op(str(tmp_path), ListUnverified(name)).origin.peers) == (
            change == "own"
        )


@pytest.mark.parametrize("start", ["2-own", "2-clone"])
def test_a_reset_clone_offers_neither_witnesses_nor_identities(tmp_path: Path, start: str) -> None:
    def add_start(data, name):
        lineage = {"starts": ["1-first", name], "confirmed": name}
        return json.dumps(json.loads(data) | {"lineage": lineage}).encode()

    with prepare(tmp_path, [TOP]) as drive:
        drive.ask(drive_ops.FormatWrite(add_start(build_layout(2, [TOP]), start)))
    (tmp_path / "identity").write_text("users")
    drive_reset.release_contents(str(tmp_path), DRIVE, add_start(build_layout(3, []), "2-own"))
    (name,), _ = slot_guard.list_slots(str(tmp_path))
    assert bool(slot_guard.run_op(str(tmp_path), ListUnverified(name)).origin.peers) == (
        start == "2-own"
    )
    assert list(tmp_path.rglob("identity")) == [tmp_path / "unverified" / name / "identity"]


@pytest.mark.parametrize("unmet", ["own", "other"])
def test_a_drive_of_an_unmet_node_has_no_witnesses(tmp_path: Path, unmet: str) -> None:
    def add(data, **fields):
        return json.dumps(json.loads(data) | fields).encode()

    with prepare(tmp_path, [TOP]) as drive:
        drive.ask(drive_ops.FormatWrite(add(build_layout(2, [TOP]), node="own")))
    wanted = add(build_layout(3, []), lineage={"unmet_peers": [unmet]})
    drive_reset.release_contents(str(tmp_path), DRIVE, wanted)
    (name,), _ = slot_guard.list_slots(str(tmp_path))
    origin = slot_guard.run_op(str(tmp_path), ListUnverified(name)).origin
    assert bool(origin.peers) == (unmet == "other")


def test_only_the_guard_deletes_slots() -> None:
    """A slot is a tree, so deleting it takes one of these names. The other users remove scratch or foreign folders."""
    allowed = {
        "rmtree": {
            "slot_guard",
            "salvage/switch",
            "salvage/catalog_remains",
            "app/recovery/procedure",
        },
        "rmdir": {"salvage/switch", "app/announce", "migration/minio_drives/deletion"},
        "removedirs": set(),
        "destroy": set(),
        "DISCARDED": {"slot_guard", "folder_files"},
        "DeleteVerified": {
            "slot_guard",
            "server",
            "base/protocol/drive_ops",
            "services/rebalance/slot_verifier",
        },
    }
    root, found = Path(node.__file__).parent, {name: set() for name in allowed}
    for file in root.rglob("*.py"):
        text, module = file.read_text(), str(file.relative_to(root).with_suffix(""))
        for each in ast.walk(ast.parse(text)) if any(name in text for name in allowed) else ():
            if (name := getattr(each, "attr", getattr(each, "id", ""))) in allowed:
                found[name].add(module.removeprefix("storage_engine/"))
    assert found == allowed
