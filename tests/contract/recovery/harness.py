"""Runs recoveries, and builds drives in states that a real node passes through only for a moment."""

from __future__ import annotations

import hashlib
import json
import os
import tarfile
from contextlib import closing
from itertools import count
from pathlib import Path

import msgspec

from erasure.stripe import HEADER_BYTES
from node.app.recovery.messages import Request
from node.app.recovery.procedure import run_recovery
from node.app.recovery.watch import Watch
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.cluster.drives.format_file import BootstrapState, encode_format, new_format, new_pool
from node.cluster.shards.stripes import encode_inline_shards, encode_stripe
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import RocksDatabase
from node.storage_engine.folder_files import shard_file_path

RELEASES = Path(__file__).parents[2] / "golden" / "releases"
CLIENT_KEY = b"k" * 32
STRIPE_BYTES = 1000
_seconds = count(1_700_000_000)


class Result:
    def __init__(self, target: Path, summary=None):
        self.target, self.summary = target, summary
        lines = (target / "_holdfast" / "manifest.jsonl").read_bytes().splitlines()
        self.entries = [json.loads(line) for line in lines]

    def read(self, entry) -> bytes | None:
        if "path" not in entry:
            return None
        return b"" if entry["path"].endswith("/") else (self.target / entry["path"]).read_bytes()

    def outcomes(self) -> set[tuple[str, str, bytes | None]]:
        return {(entry["key"], entry["status"], self.read(entry)) for entry in self.entries}

    def versions(self) -> dict[tuple[str, str, str], bytes | None]:
        return {
            (entry["bucket"], entry["key"], entry.get("version_id", "null")): self.read(entry)
            for entry in self.entries
            if entry["status"] not in ("other", "delete-marker")
        }


def describe_files(drives) -> dict:
    """Any write changes a ctime."""
    paths = (path for drive in drives for path in (drive, *drive.rglob("*")))
    return {p: (s.st_size, s.st_mtime_ns, s.st_ctime_ns) for p in paths if (s := p.lstat())}


def recover(drives, target: Path, **options) -> Result:
    """Recovers in this process, and checks that the drives did not change."""
    before = describe_files(drives)
    request = Request(drives=tuple(map(str, drives)), target=str(target), **options)
    summary = run_recovery(request, Watch(request.skipped), lambda _text: None)
    assert describe_files(drives) == before
    return Result(target, summary)


def flip_byte(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 0xFF
    path.write_bytes(data)


class Released:
    """The drives that a release wrote, and what it answered for each version."""

    def __init__(self, name: str, folder: Path):
        release, shape = name.split("/")
        with tarfile.open(RELEASES / release / "drives.tar.gz") as archive:
            for member in archive:
                if member.name.startswith(f"{shape}/") and not member.isdir():
                    archive.extract(member, folder)
        self.drives = sorted(folder.glob(f"{shape}/node*/disk*"))
        known = json.loads((RELEASES / f"{name}.json").read_text())
        self.secret = known["cluster_secret"]
        self.options = {
            "all_versions": True,
            "secrets": (self.secret,),
            "customer_keys": (CLIENT_KEY,),
        }
        self.seen = {
            (label.split(" ")[1].partition("/")[0], seen[0]["Key"], seen[0]["VersionId"]): seen
            for label, seen in known["seen"].items()
            if isinstance(seen, list) and seen and isinstance(seen[0], dict) and "ETag" in seen[0]
        }

    def check(self, versions) -> None:
        digests = {
            name: data if data is None else hashlib.sha256(data).hexdigest()
            for name, data in versions.items()
            if name[0] != "reports"  # it grew after the answers were recorded
        }
        assert digests and digests == {name: seen[1]["Body"] for name, seen in self.seen.items()}


class BuiltSet:
    """One erasure set, with objects in `bucket`. `on` selects the drives that get a write."""

    def __init__(self, folder: Path, k: int = 1, n: int = 1):
        self.k, self.n = k, n
        self.drives = [folder / f"disk{number}" for number in range(n)]
        ids = tuple(os.urandom(16) for _ in range(n))
        pool = new_pool(nodes=("node",), drives_per_node=n, parity=n - k, drive_ids=ids)
        self.layout = new_format(
            cluster_id=os.urandom(16), pool=pool, durability="strict", created=""
        )
        self.rows = [{row_format.ROW_DRIVE: each} for each in ids]
        self.epochs: dict[bytes, bytes] = {}

    def put(self, key, data, *, on=None, in_doubt=False, bucket="bucket", piece_bytes=0, **fields):
        """Writes a tombstone if `data` is None."""
        name = records.catalog_key(bucket, key)
        base = self.epochs.get(name, ep.ZERO)
        epoch = self.epochs[name] = ep.make_epoch(ep.epoch_number(base) + 1, os.urandom(16))
        record, shards = (
            records.new_tombstone(epoch, base, next(_seconds) * 10**9, 1),
            [b""] * self.n,
        )
        if data is not None:
            etag, inline = hashlib.md5(data).hexdigest(), len(data) <= STRIPE_BYTES
            data_id = fields.pop("data_id", os.urandom(16))
            part = records.Part(1, len(data), data_id, STRIPE_BYTES, fields.pop("md5", etag))
            part = records.replace(part, piece_bytes=0 if inline else piece_bytes)
            shape = {"k": self.k, "n": self.n, "size": len(data), "inline": inline}
            record = records.replace(record, kind=1, etag=etag, parts=(part,), **shape)
            if inline:
                shards = encode_inline_shards(data, part.data_id, self.k, self.n)
            else:
                self._write_files(part, data)
        record = records.replace(record, **fields)
        for number in range(self.n) if on is None else on:
            rows, row = self.rows[number], row_format.REGISTER + name
            older = msgspec.msgpack.decode(rows[row])[1] if in_doubt and row in rows else []
            field = row_format.encode_inline_shard_field(shards[number])
            entry = (epoch, base, records.encode(record), field)
            rows[row] = msgspec.msgpack.encode((epoch, [*older, entry]))
            if in_doubt:
                rows[row_format.make_in_doubt_row_key(name, epoch)] = bytes(8)
        return record

    def find_file(self, number: int, part) -> Path:
        return Path(shard_file_path(str(self.drives[number]), part.data_id))

    def _write_files(self, part, data) -> None:
        layout = part.layout(self.k)
        files = [bytearray(HEADER_BYTES) for _ in range(self.n)]  # as if each header were damaged
        for stripe in range(layout.stripes):
            piece, size = data[stripe * STRIPE_BYTES :][:STRIPE_BYTES], layout.block_bytes(stripe)
            blocks = (piece[row * size :][:size].ljust(size, b"\0") for row in range(self.n))
            room, length = bytes(layout.checksum_bytes(stripe)), layout.frame_bytes(stripe)
            buffer = memoryview(bytearray().join(room + block for block in blocks))
            encode_stripe(buffer, layout, stripe, self.n, part.data_id, None)
            for row, file in enumerate(files):
                file += buffer[row * length :][:length]
        for number, file in enumerate(files):
            self.find_file(number, part).parent.mkdir(parents=True, exist_ok=True)
            self.find_file(number, part).write_bytes(file)

    def purge(self, key: str, on) -> None:
        """Leaves what a deletion does once its tombstone is collected."""
        name = records.catalog_key("bucket", key)
        for number in on:
            self.rows[number][row_format.REGISTER + name] = None
            self.rows[number][row_format.ROW_FLOOR] = ep.round_up_floor(self.epochs[name])

    def save(self) -> list[Path]:
        for number, (drive, rows) in enumerate(zip(self.drives, self.rows, strict=True)):
            (drive / "shards").mkdir(parents=True, exist_ok=True)
            layout = self.layout.copy_for_drive("node", number, BootstrapState.FORMED)
            (drive / "format.json").write_bytes(encode_format(layout))
            with closing(RocksDatabase(str(drive / "catalog"))) as engine:
                engine.write(
                    {k: v and row_format.append_checksum(k, v) for k, v in rows.items()}, {}
                )
        return self.drives
