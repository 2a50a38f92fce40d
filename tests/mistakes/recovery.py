"""Checks `holdfast recover` against the shard counter.

The disks are copied first and recovered after the sequence, because the simulation patches the storage engine.
"""

import json

from tests.cluster.dev_cluster import run_cli

OTHER = "/_holdfast/other"


def _read_tree(folder):
    return {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def _list_moved_away(target):
    entries = map(json.loads, (target / "_holdfast/manifest.jsonl").read_text().splitlines())
    return {f"/{e['bucket']}/{e['key']}" for e in entries if "has moved" in e.get("reason", "")}


class Recovery:
    def __init__(self, folder, disks, ledger, *, is_current, is_partial):
        """`is_current`: these are exactly the disks of a healthy store. `is_partial`: some are left out."""
        self.is_partial = is_partial
        self.served = dict(ledger.served) if is_current else {}
        self.folder, complete = folder, ledger.counter.find_complete(disks)
        self.expected = {path: body for path, body in ledger.kept.items() if body in complete}
        self.versions = complete.intersection(ledger.locked.values())
        for number, disk in enumerate(disks):
            disk.export(folder / f"drives/{number}")

    def check(self):
        drives, target = self.folder / "drives", self.folder / "recovered"
        before = _read_tree(drives)
        paths = sorted(map(str, drives.iterdir()))
        done = run_cli({}, "recover", *paths, "--to", str(target), "--all-versions")
        files = _read_tree(target)
        # Copies can disagree about a key. Each further content then has a file of its own.
        found = {
            (str(file).removeprefix(str(target)).removeprefix(OTHER).partition("~")[0], body)
            for file, body in files.items()
        }
        # After a move, the old shard's bytes stay until their space is reclaimed. The counter finds them, but no
        # record names them: the object is on the disks that were left out.
        moved = _list_moved_away(target) if self.is_partial and done.returncode == 1 else ()
        missed = [path for path, _ in self.expected.items() - found if path not in moved]
        # Folders that were set aside have old records, so their deleted objects are reported as doubtful.
        is_certain = self.served and not [
            *drives.glob("*/retired/*"),
            *drives.glob("*/unverified/*"),
        ]
        for path, bodies in self.served.items():
            if files.get(target / path[1:]) not in bodies and (is_certain or None not in bodies):
                missed.append(f"the current state of {path}")
        if "/locked/backup" not in moved:
            missed += ["a locked version" for _ in self.versions.difference(files.values())]
        assert not missed, f"recover missed {missed} in {drives}\n{done.stdout}{done.stderr}"
        assert not (is_certain and done.returncode), done.stdout
        is_unchanged = _read_tree(drives) == before
        assert is_unchanged, f"recover wrote to {drives}"
