"""Counts the shards on disks without any product code, and without trusting a header, a record or a layout.

It computes each object's shards with zfec, and searches the disks for those bytes. So objects must be random,
unencrypted and at most one stripe long. A parity shard depends only on k and its number, not on the set's size.
"""

import hashlib
from collections import Counter

import zfec

MAX_DATA_SHARDS, MAX_PARITY = 4, 3


class ShardCounter:
    def __init__(self):
        self._shards = {}  # by body, k and number
        self._found = {}  # by the digest of a file, since most files do not change

    def watch(self, body):
        """Must be called before the object is written."""
        self._shards[body, 1, 0] = body
        for k in range(2, MAX_DATA_SHARDS + 1):
            size = -(-len(body) // k)
            rows = [body[at * size : (at + 1) * size].ljust(size, b"\0") for at in range(k)]
            for number, shard in enumerate(zfec.Encoder(k, k + MAX_PARITY).encode(rows)):
                self._shards[body, k, number] = bytes(shard)

    def find_complete(self, disks):
        """Returns the bodies that have k different, intact shards of one code on these disks."""
        found = {
            shard
            for disk in disks
            for path, data in disk.read_files()
            if "discarded" not in path.split("/")  # that folder is being deleted
            for shard in self._search(data)
        }
        counts = Counter((body, k) for body, k, _ in found)
        return {body for (body, k), count in counts.items() if count >= k}

    def _search(self, data):
        digest = hashlib.sha1(data).digest()
        if digest not in self._found:
            used = data.rstrip(b"\0")
            # A data shard contains those of wider codes, which could add up to an object that no code can decode.
            places = {}
            for name, shard in self._shards.items():
                at = used.find(shard[:32]) if len(shard) <= len(data) else -1
                while at >= 0:
                    if data.startswith(shard, at) and not any(at in each for each in places):
                        places[range(at, at + len(shard))] = name
                    at = used.find(shard[:32], at + 1)
            self._found[digest] = set(places.values())
        return self._found[digest]
