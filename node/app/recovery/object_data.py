"""Decodes, decrypts and verifies a content from whichever shards are intact, stripe by stripe.

A frame's checksum is seeded with its data id, shard and stripe. So any file may be tried, and a frame reveals which
shard it is, without a layout or a file header.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from erasure import frame
from iam.secrets import NONCE_BYTES, TAG_BYTES
from node.app.recovery.choice import Content, Write
from node.app.recovery.folders import Folder
from node.app.recovery.messages import TooFewShards, Unrecoverable
from node.app.recovery.slots import Slot
from node.app.recovery.watch import Watch
from node.base.model import checksums, cold_storage
from node.base.model.encryption import SEALS
from node.base.protocol.record import Part, Record
from node.base.protocol.stub import is_stub, with_awaited_code
from node.cluster.shards.stripes import decode_single_stripe
from node.storage_engine.catalog import row_format
from node.storage_engine.catalog.rocksdb import SHARDS

_MAX_GUESSES = 50_000
_SEAL_BYTES = NONCE_BYTES + TAG_BYTES

Frames = Iterator[tuple[Folder, bytes]]  # unverified, the most promising first


class DataReader:
    def __init__(self, folders: Sequence[Folder], watch: Watch) -> None:
        self._folders = [each for each in folders if each.is_slot or each.loose_prefixes]
        self._watch = watch
        self._guesses: dict[tuple[Folder, int], int] = {}  # the last shard found, by rotation

    def read(self, content: Content, key: bytes = b"") -> Iterator[bytes]:
        """Yields the plaintext, which is valid only if the iterator ends without raising Unrecoverable."""
        record = content.record
        seals = base64.b64decode(record.system.get(SEALS, "")) if key else b""
        for index, part in enumerate(_list_parts(record)):
            chunks = self._read_part(content, part, 0)
            if key:
                seal = seals[index * _SEAL_BYTES : (index + 1) * _SEAL_BYTES]
                chunks = _decrypt(chunks, key, seal)
            yield from _verify(chunks, part)

    def probe(self, content: Content) -> None:
        """Raises Unrecoverable unless the last stripe of each part can be decoded."""
        for part in _list_parts(content.record):
            next(self._read_part(content, part, part.size - 1))

    def read_document(self, content: Content) -> bytes:
        """Returns no bytes if it is unreadable."""
        with contextlib.suppress(Unrecoverable):
            return b"".join(self.read(content))
        return b""

    def _read_part(self, content: Content, part: Part, position: int) -> Iterator[bytes]:
        """A move may have encoded the part again. Each stripe can come from any of those encodings."""
        encodings: dict[bytes, list[tuple[Write, Part]]] = {}
        for write in (*content.writes, *content.relatives):
            if is_stub(write.record):  # the files may belong to another of the key's records
                write = Write(write.name, with_awaited_code(write.record), {})
            for each in _find_part(write.record, part.number):
                name = each.data_id[: frame.DATA_ID_BYTES] + bytes((write.record.inline,))
                encodings.setdefault(name + bytes((write.record.k,)), []).append((write, each))
        while position < part.size:
            failure = None
            for copies in encodings.values():
                try:
                    data = self._read_stripe(copies, position)
                    break
                except TooFewShards as error:
                    failure = failure or str(error)
            else:
                if cold := cold_storage.cold_location_of(content.record):
                    raise Unrecoverable(f"its data is in cold storage: {cold.target}/{cold.name}")
                raise TooFewShards(failure)
            position += len(data)
            yield data

    def _read_stripe(self, copies: list[tuple[Write, Part]], position: int) -> bytes:
        """Returns the data from `position` to the end of its stripe."""
        record, part = copies[0][0].record, copies[0][1]
        if record.inline:
            stripe, skip, size = 0, position, part.size
            frames = self._list_inline_frames(copies)
        else:
            stripe, skip = divmod(position, part.stripe_bytes)
            layout = part.layout(record.k)
            size = layout.stripe_bytes(stripe)
            length, offset = layout.frame_bytes(stripe), layout.frame_offset(stripe)
            read = partial(self._watch.read, length=length, offset=offset)
            frames = self._list_file_frames(copies, read)
        if len(self._guesses) > _MAX_GUESSES:
            self._guesses.clear()
        payloads: dict[int, memoryview] = {}
        for folder, data in frames:
            guess = self._guesses.get(place := (folder, record.rotation), 0)
            for step in range(record.n if data else 0):
                shard = (guess + step) % record.n
                if found := frame.verify_frames(
                    {shard: data}, data_id=part.data_id, block=stripe, piece_bytes=part.piece_bytes
                ):
                    payloads |= found
                    self._guesses[place] = shard
                    break
            if len(payloads) == record.k:
                return decode_single_stripe(payloads, size, record.k, record.n)[skip:]
        where = "" if record.inline else f" in stripe {stripe} of part {part.number}"
        raise TooFewShards(f"too few intact shards{where}: {len(payloads)} of {record.k} needed")

    def _sort_holders(self, write: Write) -> list[Slot]:
        """Puts the data shards first, because they need no decoding."""
        guess, rotation = self._guesses.get, write.record.rotation
        return sorted(write.holders, key=lambda slot: guess((slot.folder, rotation), 0))

    def _list_file_frames(
        self, copies: list[tuple[Write, Part]], read: Callable[[str], bytes]
    ) -> Frames:
        tried = set()
        for write, part in copies:
            for slot in self._sort_holders(write):
                for path in slot.folder.list_shard_paths(part.data_id.hex()):
                    tried.add(path)
                    yield slot.folder, read(path)
        ids = {part.data_id[:size] for _, part in copies for size in frame.DATA_ID_LENGTHS}
        for folder in self._folders:
            for data_id in ids:
                for path in folder.list_shard_paths(data_id.hex()):
                    if path not in tried:
                        yield folder, read(path)

    def _list_inline_frames(self, copies: list[tuple[Write, Part]]) -> Frames:
        in_segments = []
        for write, _ in copies:
            for slot in self._sort_holders(write):
                if row_format.is_embedded(field := write.holders[slot]):
                    yield slot.folder, row_format.decode_inline_shard_field(field)
                elif field == row_format.SHARD_APART:
                    yield slot.folder, slot.get(write.name + write.record.epoch, SHARDS) or b""
                elif location := row_format.decode_shard_location(field):
                    in_segments.append((slot.folder, location))
                    yield from self._read_segment(slot.folder, location)
        for own, location in in_segments:  # the segment or the catalog may have been set aside
            for folder in self._folders:
                if folder is not own and folder.drive == own.drive:
                    yield from self._read_segment(folder, location)

    def _read_segment(self, folder: Folder, location: row_format.ShardLocation) -> Frames:
        for path in folder.list_segment_paths(location.segment):
            yield folder, self._watch.read(path, location.length - 8, location.offset)


def _list_parts(record: Record) -> list[Part]:
    parts = [part for part in cold_storage.with_pre_transition_parts(record).parts if part.size]
    if sum(part.size for part in parts) != record.size:
        raise Unrecoverable("its record does not name all of its data")
    return parts


def _find_part(record: Record, number: int) -> list[Part]:
    return [part for part in record.parts if part.number == number]


def _decrypt(chunks: Iterator[bytes], key: bytes, seal: bytes) -> Iterator[bytes]:
    try:
        mode = modes.GCM(seal[:NONCE_BYTES], seal[NONCE_BYTES:])
        decryptor = Cipher(algorithms.AES(key), mode).decryptor()
        yield from map(decryptor.update, chunks)
        decryptor.finalize()
    except InvalidTag, ValueError:
        raise Unrecoverable("its data was altered after it was encrypted") from None


def _verify(chunks: Iterator[bytes], part: Part) -> Iterator[bytes]:
    """Compares the part with a checksum from its upload. MD5 is the last choice, because it is slower than a disk."""
    digest: checksums.Digest
    if name := min(part.checksums.keys() & checksums.ALGORITHMS.keys(), default=""):
        digest, expected = checksums.new_digest(name), base64.b64decode(part.checksums[name]).hex()
    else:
        digest, expected = hashlib.md5(usedforsecurity=False), part.etag
    for chunk in chunks:
        digest.update(memoryview(chunk))
        yield chunk
    if expected and digest.digest().hex() != expected:  # documents have none
        raise Unrecoverable(f"part {part.number} does not match its {name or 'MD5'} checksum")
