"""Which content a recovery returns for a key, and what it admits not to know."""

import os
import random
import shutil

import pytest

from node.base.model import cold_storage
from node.base.protocol.record import MOVED_GENERATION, SYSTEM_BUCKET, replace
from node.storage_engine.catalog import row_format

from .format_reader import FormatReader
from .harness import STRIPE_BYTES, BuiltSet, flip_byte, recover


@pytest.mark.ci_cases("0", "1", "2")
@pytest.mark.parametrize("seed", range(20))
def test_an_object_returns_exactly_if_each_stripe_has_enough_shards(seed, tmp_path):
    rng = random.Random(seed)
    k, n = [(2, 4), (3, 5), (1, 2), (2, 3), (1, 1)][seed % 5]
    built, expected = BuiltSet(tmp_path, k, n), {}
    given = rng.sample(range(n), rng.randint(k, n))
    for key in map(str, range(25)):
        data = rng.randbytes(rng.randint(STRIPE_BYTES + 1, 4 * STRIPE_BYTES))
        (part,) = built.put(key, data, piece_bytes=rng.choice([0, 64, 300])).parts
        layout = part.layout(k)
        expected["bucket", key, "null"] = data
        for stripe in range(layout.stripes):
            corrupt = [number for number in given if rng.random() < 0.2]
            for number in corrupt:
                offset = layout.frame_offset(stripe) + rng.randrange(layout.frame_bytes(stripe))
                flip_byte(built.find_file(number, part), offset)
            if len(given) - len(corrupt) < k:
                expected["bucket", key, "null"] = None
    built.save()
    drives = [built.drives[number] for number in given]
    for drive in drives[1:]:
        if rng.random() < 0.5:
            (drive / "format.json").unlink()
        if rng.random() < 0.3:
            shutil.rmtree(drive / "catalog")
    result = recover(drives, tmp_path / "out")
    assert result.versions() == expected
    files = {path.name for path in tmp_path.glob("out/bucket/*")}
    assert files == {key for (_, key, _), data in expected.items() if data}
    assert not (None in expected.values() and result.summary.is_complete)


def test_parts_of_one_object_may_differ_in_shard_format(tmp_path):
    built, rng = BuiltSet(tmp_path, 2, 4), random.Random(1)
    bodies = [rng.randbytes(2500) for _ in range(3)]
    parts = tuple(
        replace(built.put("part", body, on=(), piece_bytes=piece).parts[0], number=number)
        for number, body, piece in zip((1, 2, 3), bodies, (0, 64, 300), strict=True)
    )
    built.put("key", b"", parts=parts, size=7500, inline=False)
    drives, expected = built.save()[1:], {("bucket", "key", "null"): b"".join(bodies)}
    for part in parts:
        flip_byte(built.find_file(1, part), 700)
    assert recover(drives, tmp_path / "out").versions() == expected
    assert FormatReader(drives).read_objects() == expected


def test_writes_in_doubt_count_only_with_a_quorum(tmp_path):
    built = BuiltSet(tmp_path, 2, 4)
    for key, data, on in (("3", b"new", [0, 1, 2]), ("2", b"new", [0, 1]), ("1", b"new", [0])):
        built.put(key, b"old")
        built.put(key, data, on=on, in_doubt=True)
    built.put("deleting", b"old")
    built.put("deleting", None, on=[0], in_doubt=True)
    result = recover(built.save(), tmp_path / "all")
    assert result.summary.is_complete
    assert result.outcomes() == {
        ("3", "recovered", b"new"),
        ("3", "other", b"old"),
        ("2", "recovered", b"old"),
        ("2", "other", b"new"),
        ("1", "recovered", b"old"),
        ("deleting", "recovered", b"old"),
    }
    assert recover(built.drives[:2], tmp_path / "half").outcomes() == {
        *((key, "uncertain", b"new") for key in "23"),
        *((key, "other", b"old") for key in "23"),
        ("1", "missing", None),
        ("1", "uncertain", b"old"),
        ("deleting", "uncertain", b"old"),
    }


@pytest.mark.parametrize("was_replaced", [False, True])
def test_an_outdated_drive_undoes_no_write_or_deletion(was_replaced, tmp_path):
    built = BuiltSet(tmp_path, 1, 2)
    for key in ("changed", "deleted", "purged"):
        built.put(key, b"old")
    old = shutil.copytree(built.save()[0], tmp_path / "old")
    built.put("changed", b"new")
    built.put("deleted", None)
    built.purge("purged", on=[0, 1])
    if was_replaced:
        built.layout = built.layout.replace_drive("node", 0, os.urandom(16).hex())
    result = recover([old, built.save()[1]], tmp_path / "out")
    others = {(key, "other", b"old") for key in ("changed", "deleted", "purged")}
    assert result.outcomes() == {("changed", "recovered", b"new"), *others}
    assert result.summary.is_complete


@pytest.mark.parametrize("higher_epoch", [0, 1])
def test_of_two_histories_with_one_layout_the_later_upload_wins(higher_epoch, tmp_path):
    built = BuiltSet(tmp_path, 1, 2)
    built.put("k", b"common")
    common = dict(built.epochs)
    for number, data in enumerate((b"earlier", b"later")):
        built.epochs = dict(common)
        for _ in range(1 + (number == higher_epoch)):
            built.put("k", data, on=[number], base=next(iter(common.values())))
    result = recover(built.save(), tmp_path / "out")
    assert result.outcomes() == {("k", "uncertain", b"later"), ("k", "other", b"earlier")}
    assert not result.summary.is_complete


def test_an_outdated_drive_lends_its_shards_to_a_rewritten_record(tmp_path):
    built = BuiltSet(tmp_path, 2, 4)
    first = built.put("copied", b"data")
    built.put("copied", b"data", on=[1, 2, 3], data_id=first.parts[0].data_id)
    old = built.put("key", b"old", version_id="1")
    same = {"version_id": "1", "mtime_ns": old.mtime_ns, "data_id": old.parts[0].data_id}
    built.put("version/bucket/key\0one", b"old", on=[1, 2, 3], bucket=SYSTEM_BUCKET, **same)
    built.put("key", b"new", on=[1, 2, 3], version_id="2")
    assert recover(built.save()[:2], tmp_path / "out", all_versions=True).versions() == {
        ("bucket", "copied", "null"): b"data",
        ("bucket", "key", "1"): b"old",
        ("bucket", "key", "2"): None,
    }


def test_a_drive_that_is_being_rebuilt_proves_nothing(tmp_path):
    built = BuiltSet(tmp_path, 1, 2)
    built.put("key", b"data")
    built.rows[0][row_format.ROW_REBUILDING] = b"1"
    result = recover(built.save()[:1], tmp_path / "out")
    assert result.outcomes() == {("key", "uncertain", b"data")} and result.summary.gaps


def test_a_copy_of_a_drive_is_no_second_shard(tmp_path):
    built = BuiltSet(tmp_path, 2, 3)
    built.put("key", b"data")
    copy = shutil.copytree(built.save()[0], tmp_path / "copy")
    result = recover([built.drives[0], copy], tmp_path / "out")
    assert result.outcomes() == {("key", "missing", None)} and result.summary.gaps


def test_a_moving_key_is_read_from_both_sets(tmp_path):
    source, target = BuiltSet(tmp_path / "source"), BuiltSet(tmp_path / "target", 2, 3)
    target.epochs, data = source.epochs, os.urandom(2 * STRIPE_BYTES)
    old = source.put("copied", data)
    new = target.put("copied", data, mtime_ns=old.mtime_ns)
    flip_byte(source.find_file(0, old.parts[0]), 300)
    for number in range(3):
        flip_byte(target.find_file(number, new.parts[0]), -1)
    source.put("moved", None, bucket_generation=MOVED_GENERATION)
    target.put("moved", b"data")
    for drive in (drives := source.save() + target.save()):
        (drive / "format.json").unlink()
    both = recover(drives, tmp_path / "both").outcomes()
    assert both == {("copied", "recovered", data), ("moved", "recovered", b"data")}
    assert ("moved", "missing", None) in recover(source.drives, tmp_path / "one").outcomes()


def test_stores_do_not_affect_each_other(tmp_path):
    one, two = BuiltSet(tmp_path / "one"), BuiltSet(tmp_path / "two")
    for built, data in ((one, b"1"), (two, b"2")):
        built.put("both", data)
        built.put("deleted in two", data)
    two.put("deleted in two", None)
    expected = {("both", b"1"), ("both", b"2"), ("deleted in two", b"1")}
    drives = one.save() + two.save()
    for _ in range(2):
        result = recover(drives, tmp_path / "out")
        assert result.outcomes() == {(key, "recovered", data) for key, data in expected}
        (two.drives[0] / "format.json").unlink(missing_ok=True)


def test_data_that_is_elsewhere_or_wrong_is_named(tmp_path):
    built = BuiltSet(tmp_path)
    record = built.put("cold", b"data")
    location = cold_storage.ColdLocation("far/archive", "name", b"", record.parts)
    system = cold_storage.with_cold_location(record, "COLD", location).system
    built.put("cold", b"data", parts=(), inline=False, system=system)
    built.put("wrong", b"data", md5="0" * 32)
    built.put("buckets/bucket", b'{"settings": {"migration": "old/bucket"}}', bucket=SYSTEM_BUCKET)
    (minio := tmp_path / "minio").mkdir()
    (built.save()[0].rename(minio / ".holdfast") / "minio_takeover").write_text("{}")
    result = recover([minio], tmp_path / "out")
    assert result.outcomes() == {("cold", "missing", None), ("wrong", "missing", None)}
    assert "far/archive/name" in result.entries[0]["reason"]
    assert len(result.summary.gaps) == 2
    assert not os.listdir(tmp_path / "out/bucket")
