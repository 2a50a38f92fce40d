"""The files of a recovery: their names, and what remains after an interruption."""

import os
import random

import pytest

from node.app.recovery import target
from node.app.recovery.ledger import Ledger

from .harness import BuiltSet, describe_files, recover

PIECES = ["", ".", "..", "a", "A", "b", "é", "e\u0301", "x" * 255, "x" * 256, "\n", "_holdfast"]


def ignore_case(monkeypatch):
    for name in ("open", "mkdir", "lstat", "rename"):
        real = getattr(os, name)

        def folded(*words, real=real, **options):
            if options.get("dir_fd") or options.get("dst_dir_fd"):
                words = [word.lower() if isinstance(word, str) else word for word in words]
            return real(*words, **options)

        monkeypatch.setattr(os, name, folded)


@pytest.mark.ci_cases("0", "1")
@pytest.mark.parametrize("seed", range(8))
def test_each_key_gets_its_own_file_inside_the_target(seed, tmp_path, monkeypatch):
    rng, built, out = random.Random(seed), BuiltSet(tmp_path), tmp_path / "x/y/z/out"
    keys = {"/".join(rng.choices(PIECES, k=rng.randint(1, 4))) for _ in range(150)} - {""}
    keys |= {"a", "A", "a/b", "b//a", "b/", "../../up", "../_holdfast/manifest.jsonl"}
    for key in keys:
        built.put(key, key.encode())
    drives, fold = built.save(), str.lower if seed % 2 else str
    if seed % 2:
        ignore_case(monkeypatch)
    for resumed in (0, len(keys)):
        result = recover(drives, out)
        assert result.summary.is_complete and result.summary.resumed == resumed
        paths = {entry["key"]: entry["path"] for entry in result.entries}
        assert paths.keys() == keys
        for key, path in paths.items():
            assert (out / fold(path)).read_bytes() == key.encode()
            assert (out / path).resolve().is_relative_to(out)
            assert path == f"bucket/{key}" or path.startswith("_holdfast/renamed/")


def test_links_and_files_in_the_target_are_left_alone(tmp_path):
    built, outside, bucket = BuiltSet(tmp_path), tmp_path / "outside", tmp_path / "out/bucket"
    for folder in (outside, bucket):
        folder.mkdir(parents=True)
        (folder / "mine").write_bytes(b"mine")
    for name, to in (("folder", outside), ("file", outside / "mine"), ("broken", outside / "no")):
        (bucket / name).symlink_to(to)
    objects = dict.fromkeys(("folder/key", "file", "broken", "mine"), b"data") | {
        "folder/new/": b""
    }
    for key, data in objects.items():
        built.put(key, data)
    before = describe_files([outside, *bucket.iterdir()])
    result = recover(built.save(), tmp_path / "out")
    assert result.outcomes() == {(key, "recovered", data) for key, data in objects.items()}
    assert describe_files([outside, *bucket.iterdir()]) == before


class Interrupted(BaseException):
    pass


@pytest.mark.parametrize("step", ["write", "fsync", "rename", "commit"])
def test_only_synced_files_get_names_and_a_second_run_finishes(step, tmp_path, monkeypatch):
    built, objects = BuiltSet(tmp_path), {str(n): os.urandom(1500) for n in range(9)}
    for key, data in objects.items():
        built.put(key, data)
    drives, calls, synced = built.save(), [], set()
    monkeypatch.setattr(target, "BATCH_FILES", 2)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", lambda file: synced.add(os.fstat(file.fileno()).st_ino))
        real = getattr(owner := Ledger if step == "commit" else os, step)

        def fail(*words, **options):
            calls.append(step)
            if len(calls) >= 4:
                raise Interrupted
            return real(*words, **options)

        patch.setattr(owner, step, fail)
        with pytest.raises(Interrupted):
            recover(drives, tmp_path / "out")
    named = list(tmp_path.glob("out/bucket/*"))
    assert named and all(path.stat().st_ino in synced for path in named)
    assert all(path.read_bytes() == objects[path.name] for path in named)
    assert not recover(drives, tmp_path / "out").summary.renamed
    assert {path.name: path.read_bytes() for path in tmp_path.glob("out/bucket/*")} == objects


def test_a_later_run_trusts_no_changed_file_and_loses_no_earlier_one(tmp_path):
    built, out = BuiltSet(tmp_path), tmp_path / "out"
    for key in ("newer", "removed", "truncated"):
        built.put(key, key.encode())
    recover(built.save(), out)
    built.put("newer", b"later")
    (out / "bucket/removed").unlink()
    (out / "bucket/truncated").write_bytes(b"")
    result = recover(built.save(), out)
    assert [*result.versions().values()] == [b"later", b"removed", b"truncated"]
    assert (out / "bucket/newer").read_bytes() == b"later"
    assert [path.read_bytes() for path in out.glob("_holdfast/renamed/_*/*")] == [b"newer"]
    assert (out / "_holdfast/manifest-1.jsonl").exists()
