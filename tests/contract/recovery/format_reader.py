"""Reads objects as docs/reference/drive-format.md describes. It imports nothing of Holdfast."""

import hashlib
import json
import struct
from base64 import b64decode
from collections import defaultdict
from contextlib import suppress
from functools import cached_property

import rocksdict
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec.msgpack import decode
from xxhash import xxh3_64_digest, xxh3_64_intdigest, xxh3_128_digest

SYSTEM = b".holdfast.sys\0"
POWERS = [1]
while len(POWERS) < 255:
    POWERS.append(POWERS[-1] << 1 ^ (0x11D if POWERS[-1] & 0x80 else 0))
LOGS = {value: power for power, value in enumerate(POWERS)}
POINTS = [0, *POWERS]


def interpolate(blocks, wanted):
    total = 0
    for shard, block in blocks.items():
        others = [POINTS[each] for each in blocks if each != shard]
        log = sum(LOGS[POINTS[wanted] ^ x] - LOGS[POINTS[shard] ^ x] for x in others)
        table = bytes(value and POWERS[(LOGS[value] + log) % 255] for value in range(256))
        total ^= int.from_bytes(block.translate(table))
    return total.to_bytes(len(block))


def payload_of(key, value):
    assert xxh3_64_digest(value[:-8], xxh3_64_intdigest(key)) == value[-8:]
    return value[:-8]


def read_catalog(slot):
    options, names = rocksdict.Options(raw_mode=True), ("default", "shards")
    access = rocksdict.AccessType.read_only(False)
    database = rocksdict.Rdict(str(slot / "catalog"), options, {"shards": options}, access)
    return [{k: payload_of(k, v) for k, v in database.get_column_family(n).items()} for n in names]


def read_journal(slot):
    slot_id = bytes.fromhex(json.loads((slot / "format.json").read_text())["drive_id"])
    families = [{}, {}]
    for file in sorted(slot.glob("journal/0*")):
        data, at = file.read_bytes(), 0
        while data.startswith(b"HFJ1", at):
            length, checksum = struct.unpack_from(">IQ", data, at + 4)
            payload = data[at + 16 : at + 16 + length]
            seed = at ^ xxh3_64_intdigest(slot_id, int(file.name))
            assert xxh3_64_intdigest(payload, seed) == checksum
            for family, changes in zip(families, decode(payload)[6:8], strict=True):
                family.update(changes)
            at += 16 + length
    assert data.startswith(b"journal-end", at)
    return [{k: payload_of(k, v) for k, v in family.items() if v} for family in families]


def read_range(path, offset, length):
    with suppress(FileNotFoundError), path.open("rb") as file:
        file.seek(offset)
        return file.read(length)
    return b""


def checksums_of(block, seed, piece):
    if not piece:
        return xxh3_128_digest(block, seed)
    pieces = (block[at : at + piece] for at in range(0, len(block), piece))
    return b"".join(xxh3_128_digest(each, seed // 4 + j) for j, each in enumerate(pieces))


def open_box(key, box, context, purpose=b"holdfast data key"):
    return AESGCM(key).decrypt(box[1:13], box[13:], b"\1" + purpose + b"\0" + context)


class FormatReader:
    def __init__(self, drives, secret="", client_key=b"", read_rows=read_catalog):
        self.drives, self.secret, self.client_key = drives, secret, client_key
        self.slots = [slot for drive in drives for slot in (drive, *drive.glob("slots/*"))]
        self.frames, self.current = defaultdict(list), {}
        for slot in self.slots:
            rows, shards = read_rows(slot)
            for name in (key[1:] for key in rows if key.startswith(b"r")):
                for epoch, _, stored, field in decode(rows[b"r" + name])[1]:
                    assert stored[0] == 1 and xxh3_64_digest(stored[:-8]) == stored[-8:]
                    record, frames = decode(stored[1:-8]), self.frames[name + epoch]
                    if field[:1] == b"\3":
                        number, offset, length = struct.unpack(">III", field[1:])
                        frames.append(
                            read_range(slot / f"segments/{number:010}", offset, length - 8)
                        )
                    else:
                        frames.append(shards[name + epoch] if field == b"\1" else field[1:])
                    has_quorum = len(frames) >= max(record[7], record[8] // 2 + 1)
                    if (has_quorum or b"u" + name + epoch not in rows) and record[4] != 2**62:
                        self.current[name] = max(record, self.current.get(name, record))

    def read_objects(self):
        """Returns the data of each (bucket, key, version id), or None where too few shards are intact."""
        found = {}
        for name, record in self.current.items():
            bucket, _, key = name.decode().partition("\0")
            if name.startswith(SYSTEM + b"version/"):
                _, bucket, key = key.rpartition("\0")[0].split("/", 2)
            if record[2] == 1 and bucket != ".holdfast.sys":
                found[bucket, key, record[5] or "null"] = self.read(name)
        return found

    def read(self, name):
        record, result = self.current[name], b""
        notes = record[19]
        for index, part in enumerate(part for part in record[13] if part[1]):
            count = 1 if record[12] else -(-part[1] // part[3])
            stripes = [self.read_stripe(name, part, each, count) for each in range(count)]
            if None in stripes:
                return None
            data = b"".join(stripes)
            if "sse" in notes:
                seal = b64decode(notes["sse-parts"])[28 * index :][:28]
                data = AESGCM(self.find_key(notes)).decrypt(seal[:12], data + seal[12:], None)
            assert part[4] in ("", hashlib.md5(data).hexdigest())
            result += data
        return result

    def read_stripe(self, name, part, stripe, count):
        record, (_, size, data_id, stripe_size) = self.current[name], part[:4]
        k, n = record[7:9]
        length = size - stripe * stripe_size if stripe == count - 1 else stripe_size
        frames = self.frames[name + record[0]]
        piece, sums = 0, 16
        if not record[12]:
            piece = part[6] if len(part) > 6 else 0
            full = -(-stripe_size // (64 * k)) * 64
            block = -(-length // k) if stripe == count - 1 else full
            path = f"shards/{data_id.hex()[:2]}/{data_id.hex()}"
            full_sums, sums = (16 * -(-each // (piece or each)) for each in (full, block))
            at = 256 + stripe * (full_sums + full)
            frames = [read_range(s / path, at, sums + block) for s in self.slots]
        blocks = {}
        for shard in range(n):
            seed = xxh3_64_intdigest(data_id[:16] + struct.pack("<HQ", shard, stripe))
            for frame in frames:
                if frame[sums:] and checksums_of(frame[sums:], seed, piece) == frame[:sums]:
                    blocks[shard] = frame[sums:]
            if len(blocks) == k:
                return b"".join(blocks.get(s) or interpolate(blocks, s) for s in range(k))[:length]
        return None

    def find_key(self, notes):
        wrapped, context = b64decode(notes["sse-wrapped"]), notes.get("sse-context", "").encode()
        if notes["sse"] == "customer":
            return open_box(self.client_key, wrapped, context)
        named = (key["versions"] for key in self.master_keys if key["name"] == notes["sse-key-id"])
        return open_box(max(named, key=len)[int.from_bytes(wrapped[:2])], wrapped[2:], context)

    @cached_property
    def master_keys(self):
        drive, sealed = self.drives[0], b"holdfast sealed"
        cluster = bytes.fromhex(json.loads((drive / "format.json").read_text())["cluster_id"])
        salt = b"holdfast kek 1\0" + cluster
        derived = hashlib.scrypt(
            self.secret.encode(), salt=salt, n=65536, r=8, p=1, maxmem=2**27, dklen=32
        )
        document = decode(decode((drive / "identity").read_bytes())["document"])
        for _, box in document["wraps"]:
            with suppress(InvalidTag):
                key = open_box(derived, box, cluster)
        context = b"config/iam/directory\0" + cluster
        if document["format"] == 1:
            plain = open_box(key, document["sealed"], context, sealed)
            return decode(plain)["directory"]["master_keys"]
        head = decode(open_box(key, document["sealed"], context + b"\0head", sealed))
        maps = [rows for _, rows in head["changes"]]
        for number in range(head["first"], head["end"]):
            name = f"{head['origin']}-{number}"
            box = (drive / "identity-log" / name).read_bytes()
            segment = decode(open_box(key, box, context + b"\0segment " + name.encode(), sealed))
            maps += [segment["copied_rows"], *(rows for _, rows in segment["changes"])]
        rows = (row for each in maps for row in decode(each).items())
        return [decode(value) for row, value in rows if row.startswith(b"000000000000\0m")]
