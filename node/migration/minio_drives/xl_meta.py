"""Parses `xl.meta`, the file in which one drive of MinIO describes all versions of a key.

Format 1.3 is a signature, a MessagePack byte string with the versions, its checksum, and a MessagePack map from
version ids to the shards of small objects.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from io import BytesIO
from typing import IO, Annotated
from uuid import UUID

import msgspec
import xxhash

from node.base.limits import KIB, MIB
from node.base.model.versions import NULL

_SIGNATURE, _FORMAT = b"XL2 ", b"\1\0\3\0"
_OLDER_FORMATS = (b"1   ", b"\1\0\1\0", b"\1\0\2\0")
_MAX_VERSIONS_BYTES = 256 * MIB
_SMALL_FILE_BYTES = 16 * KIB
_OBJECT, _MARKER = 1, 2
_REED_SOLOMON = _HIGHWAYHASH = 1
_S2 = b"klauspost/compress/s2"
_INTERNAL = "x-minio-internal-"
# The width of the number that follows a MessagePack tag: bin, uint, str, map and int.
_WIDTHS = {0xC4: 1, 0xC5: 2, 0xC6: 4, 0xCC: 1, 0xCD: 2, 0xCE: 4, 0xD9: 1, 0xDA: 2, 0xDB: 4}
_WIDTHS |= {0xDE: 2, 0xDF: 4, 0xD0: 1, 0xD1: 2, 0xD2: 4}

_Uuid = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
_Size = Annotated[int, msgspec.Meta(ge=0)]


class DamagedMetadata(Exception):
    pass


class OlderFormat(Exception):
    pass


class _Entry(msgspec.Struct, rename="pascal"):
    """The fields of an object, of which a delete marker has the first three."""

    id: _Uuid = msgspec.field(name="ID")
    m_time: int
    meta_sys: dict[str, bytes | None] | None = None
    d_dir: _Uuid = bytes(16)
    ec_algo: int = 0
    ec_m: _Size = 0
    ec_n: _Size = 0
    ec_b_size: Annotated[int, msgspec.Meta(ge=0, le=16 * MIB)] = 0
    ec_dist: list[int] | None = None  # the shard of each drive; EcIndex is wrong after a self-copy
    c_sum_algo: int = 0
    part_nums: list[_Size] | None = None
    part_sizes: list[_Size] | None = None
    part_a_sizes: list[int] | None = None
    part_idx: list[bytes | None] | None = None
    meta_usr: dict[str, msgspec.Raw] | None = None  # a header's value need not be UTF-8


class _Journal(msgspec.Struct, rename="pascal"):
    type: int
    v2_obj: _Entry | None = None
    del_obj: _Entry | None = None


_decode_version = msgspec.msgpack.Decoder(_Journal).decode


@dataclass(frozen=True, slots=True)
class StoredPart:
    """`stored_size` is the size after compression, and `index` has the offsets of the compressed chunks."""

    number: int
    size: int
    stored_size: int
    index: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionMetadata:
    """What all drives should agree on. `obstacle` says why the data cannot be read here.

    `is_deleted` marks what MinIO hides, and keeps only until another server has deleted it too.
    """

    version_id: str
    mtime_ns: int
    is_marker: bool = False
    is_deleted: bool = False
    is_compressed: bool = False
    obstacle: str = ""
    data_folder: str = ""
    data_shards: int = 0
    parity_shards: int = 0
    block_bytes: int = 0
    parts: tuple[StoredPart, ...] = ()
    headers: tuple[tuple[str, str], ...] = ()  # in lower case, with the ETag and the tags
    checksum: bytes = b""

    @property
    def size(self) -> int:
        return sum(part.size for part in self.parts)


@dataclass(frozen=True, slots=True)
class DriveVersion:
    """A version on one drive. If its shard is in `xl.meta`, `inline` is the offset, or the shard of a small file."""

    metadata: VersionMetadata
    shard: int
    inline: int | bytes | None


def read_versions(path: str, position: int) -> list[DriveVersion]:
    """`position` is the drive's in its erasure set. Raises OSError, DamagedMetadata or OlderFormat."""
    descriptor = os.open(path, os.O_RDONLY)  # `open` makes twice the system calls
    try:
        start = os.read(descriptor, _SMALL_FILE_BYTES)
    finally:
        os.close(descriptor)
    is_small = len(start) < _SMALL_FILE_BYTES
    with BytesIO(start) if is_small else open(path, "rb") as file:
        head = file.read(len(_SIGNATURE + _FORMAT))
        if head != _SIGNATURE + _FORMAT:
            is_older = head.startswith(_SIGNATURE) and head.endswith(_OLDER_FORMATS)
            raise OlderFormat() if is_older else DamagedMetadata()
        listed = _read_string(file)
        if _read_number(file) != xxhash.xxh64_intdigest(listed) & 0xFFFFFFFF:
            raise DamagedMetadata()
        inline = _locate_inline_shards(file, read=is_small)
    entries = BytesIO(listed)
    _header_format, _entry_format, count = (_read_number(entries) for _ in range(3))
    found = []
    for _ in range(count):
        _summary, text = _read_string(entries), _read_string(entries)
        try:
            journal = _decode_version(text)
            entry = {_OBJECT: journal.v2_obj, _MARKER: journal.del_obj}.get(journal.type)
            if entry is None:
                raise OlderFormat()
            metadata = _build_metadata(entry, is_marker=journal.type == _MARKER)
        except msgspec.DecodeError, ValueError:
            raise DamagedMetadata() from None
        shards = entry.ec_dist or []
        shard = shards[position] - 1 if position < len(shards) else -1
        found.append(DriveVersion(metadata, shard, inline.get(metadata.version_id)))
    return found


def _build_metadata(entry: _Entry, *, is_marker: bool) -> VersionMetadata:
    system = {
        name.lower().removeprefix(_INTERNAL): value or b""
        for name, value in (entry.meta_sys or {}).items()
    }
    numbers, stored_sizes = entry.part_nums or [], entry.part_sizes or []
    sizes = entry.part_a_sizes or stored_sizes
    is_compressed = "compression" in system
    if is_compressed and len(numbers) == 1 and "actual-size" in system:
        sizes = [int(system["actual-size"])]
    elif not (is_compressed or _is_encrypted(system)):
        sizes = stored_sizes
    indexes = entry.part_idx or [b""] * len(numbers)
    parts = zip(numbers, sizes, stored_sizes, indexes, strict=True)
    headers = (
        (name.lower(), _read_string(BytesIO(value)).decode("latin-1"))
        for name, value in (entry.meta_usr or {}).items()
    )
    return VersionMetadata(
        version_id=str(UUID(bytes=entry.id)) if any(entry.id) else NULL,
        mtime_ns=entry.m_time,
        is_marker=is_marker,
        is_deleted="free-version" in system or bool(system.get("purgestatus")),
        is_compressed=is_compressed,
        obstacle="" if is_marker else _find_obstacle(entry, system),
        data_folder=str(UUID(bytes=entry.d_dir)),
        data_shards=entry.ec_m,
        parity_shards=entry.ec_n,
        block_bytes=entry.ec_b_size,
        parts=tuple(
            StoredPart(n, max(size, 0), kept, index or b"") for n, size, kept, index in parts
        ),
        headers=tuple(sorted(headers)),
        checksum=system.get("crc", b""),
    )


def _is_encrypted(system: dict[str, bytes]) -> bool:
    return any(name.startswith(("server-side-encryption", "encrypted")) for name in system)


def _find_obstacle(entry: _Entry, system: dict[str, bytes]) -> str:
    if _is_encrypted(system):
        return "is encrypted"
    if system.get("transition-status") == b"complete":
        return "was moved to a remote tier"
    is_known = (entry.ec_algo, entry.c_sum_algo) == (_REED_SOLOMON, _HIGHWAYHASH)
    if not (is_known and entry.ec_m and entry.ec_b_size) or system.get("compression", _S2) != _S2:
        return "has an unknown encoding"
    return ""


def _locate_inline_shards(file: IO[bytes], *, read: bool) -> dict[str, int | bytes]:
    """The checksum does not cover this map. Damage only loses shards, because each has hashes of its own."""
    found: dict[str, int | bytes] = {}
    with contextlib.suppress(DamagedMetadata):
        for _ in range(_read_number(file) if file.read(1) else 0):
            name, length = _read_string(file).decode("latin-1"), _read_number(file)
            found[name] = file.read(length) if read else file.seek(length, os.SEEK_CUR) - length
    return found


def _read_number(file: IO[bytes]) -> int:
    """Reads a MessagePack integer, or the length of a string or map."""
    tag = _read_exactly(file, 1)[0]
    if tag in _WIDTHS:
        return int.from_bytes(_read_exactly(file, _WIDTHS[tag]), "big")
    if tag >= 0xC0:
        raise DamagedMetadata()
    return tag if tag < 0x80 else tag & 0x1F


def _read_string(file: IO[bytes]) -> bytes:
    return _read_exactly(file, _read_number(file))


def _read_exactly(file: IO[bytes], count: int) -> bytes:
    data = file.read(count) if count <= _MAX_VERSIONS_BYTES else b""
    if len(data) != count:
        raise DamagedMetadata()
    return data
