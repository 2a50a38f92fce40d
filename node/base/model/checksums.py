"""The ten S3 checksum algorithms, and how part checksums combine into a multipart object's checksum."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import xxhash
from awscrt import checksums as crt

from erasure.crc import crc32
from node.base.config.feature_levels import CHECKSUMS, OLDEST
from node.base.errors import CodedError
from node.base.protocol.record import Part

COMPOSITE = "COMPOSITE"
FULL_OBJECT = "FULL_OBJECT"
DEFAULT = "CRC64NVME"  # used if the client sends no checksum


class Digest(Protocol):
    """An incremental digest with hashlib's interface."""

    def update(self, data: memoryview, /) -> None: ...
    def digest(self) -> bytes: ...


class _Crc:
    """An incremental CRC with hashlib's interface."""

    __slots__ = ("_function", "_length", "_value")

    def __init__(self, function: Callable[[Any, int], int], length: int) -> None:
        self._function = function
        self._length = length
        self._value = 0

    def update(self, data: memoryview, /) -> None:
        self._value = self._function(data, self._value)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._length, "big")


@dataclass(frozen=True, slots=True)
class ChecksumAlgorithm:
    """A checksum algorithm. `kinds` are its checksum types for multipart objects, the default first.

    `combine_crc` computes the CRC of two concatenated ranges from their CRCs and the length of the second.
    """

    new: Callable[[], Digest]
    digest_bytes: int
    combine_crc: Callable[[int, int, int], int] | None = None
    kinds: tuple[str, ...] = (COMPOSITE,)
    level: int = OLDEST  # nodes of older feature levels cannot compute it


_BOTH = (COMPOSITE, FULL_OBJECT)
ALGORITHMS: Mapping[str, ChecksumAlgorithm] = {
    # awscrt's is no faster than zlib's.
    "CRC32": ChecksumAlgorithm(lambda: _Crc(crc32, 4), 4, crt.combine_crc32, _BOTH),
    "CRC32C": ChecksumAlgorithm(lambda: _Crc(crt.crc32c, 4), 4, crt.combine_crc32c, _BOTH),
    "CRC64NVME": ChecksumAlgorithm(
        lambda: _Crc(crt.crc64nvme, 8), 8, crt.combine_crc64nvme, (FULL_OBJECT,)
    ),
    "SHA1": ChecksumAlgorithm(lambda: hashlib.sha1(usedforsecurity=False), 20),
    "SHA256": ChecksumAlgorithm(hashlib.sha256, 32),
    "SHA512": ChecksumAlgorithm(hashlib.sha512, 64, level=CHECKSUMS),
    "MD5": ChecksumAlgorithm(lambda: hashlib.md5(usedforsecurity=False), 16, level=CHECKSUMS),
    "XXHASH3": ChecksumAlgorithm(xxhash.xxh3_64, 8, level=CHECKSUMS),
    "XXHASH64": ChecksumAlgorithm(xxhash.xxh64, 8, level=CHECKSUMS),
    "XXHASH128": ChecksumAlgorithm(xxhash.xxh3_128, 16, level=CHECKSUMS),
}


def new_digest(algorithm: str) -> Digest:
    """Returns an incremental digest. Raises KeyError for an unknown algorithm."""
    return ALGORITHMS[algorithm].new()


def base64_digest(digest: Digest) -> str:
    return base64.b64encode(digest.digest()).decode()


def check_algorithms_match(expected: str, actual: str) -> None:
    """Raises InvalidRequest unless a part's checksum algorithm is that of its upload. "" matches any."""
    if expected and actual and expected != actual:
        raise CodedError(
            "InvalidRequest",
            f"Checksum Type mismatch occurred, expected checksum Type: {expected.lower()}, actual checksum "
            f"Type: {actual.lower()}",
        )


def client_chosen_checksum(checksums: Mapping[str, str]) -> dict[str, str]:
    """Returns the checksum that the client chose for a part, which precedes any that the server added."""
    return dict(list(checksums.items())[:1])


def check_multipart_checksum_settings(
    algorithm: str, kind: str, requested_kind: str, claimed: Iterable[tuple[int, Collection[str]]]
) -> None:
    """Raises CodedError unless CompleteMultipartUpload matches the checksum settings of the upload.

    `requested_kind` is the request's checksum type, if any. `claimed` has each part's number and checksum algorithms.
    """
    kind = kind if algorithm else FULL_OBJECT
    if requested_kind not in ("", kind):
        raise CodedError(
            "InvalidRequest",
            f"The upload was created using the {kind} checksum mode. The complete request must use the same "
            "checksum mode.",
        )
    if kind == FULL_OBJECT:
        return
    for number, names in claimed:
        if algorithm in names:
            continue
        for name in names:
            raise missing_part_checksum_error(name, number)
        raise CodedError(
            "InvalidRequest",
            f"The upload was created using a {algorithm.lower()} checksum. The complete request must include the "
            f"checksum for each part. It was missing for part {number} in the request.",
        )


def missing_part_checksum_error(algorithm: str, number: int) -> CodedError:
    """Returns the error for a part that was not uploaded with the checksum that the client names."""
    return CodedError(
        "BadDigest",
        f"The {algorithm.lower()} you specified for part {number} did not match what we received.",
    )


def combine_part_checksums(
    algorithm: str, kind: str, parts: Sequence[Part], claimed: Mapping[str, str]
) -> dict[str, str]:
    """Returns {algorithm: base64} for a multipart object, with a -N suffix if composite, or {} if parts lack it.

    `algorithm` is "" if none was chosen. Raises BadDigest if `claimed`, the client's checksum of the object,
    differs.
    """
    if not algorithm:
        algorithm, kind = DEFAULT, FULL_OBJECT
    for name, stated in claimed.items():
        # Clients send part checksums even if the upload was created without an algorithm.
        kinds = (kind,) if name == algorithm else ALGORITHMS[name].kinds
        if not _all_parts_have_checksum(name, parts):
            check_algorithms_match(algorithm, name)
        elif not any(
            stated in (v := _compute_object_checksum(name, k, parts), v.partition("-")[0])
            for k in kinds
        ):
            raise CodedError("BadDigest", f"The {name} you specified did not match the object.")
    return (
        {algorithm: _compute_object_checksum(algorithm, kind, parts)}
        if _all_parts_have_checksum(algorithm, parts)
        else {}
    )


def _all_parts_have_checksum(algorithm: str, parts: Sequence[Part]) -> bool:
    return all(algorithm in part.checksums for part in parts)


def _compute_object_checksum(algorithm: str, kind: str, parts: Sequence[Part]) -> str:
    digests = [base64.b64decode(part.checksums[algorithm]) for part in parts]
    joined = ALGORITHMS[algorithm].combine_crc
    if kind == COMPOSITE or joined is None:  # a checksum of the parts' checksums
        whole = new_digest(algorithm)
        whole.update(memoryview(b"".join(digests)))
        return f"{base64_digest(whole)}-{len(parts)}"
    total = int.from_bytes(digests[0], "big")
    for digest, part in zip(digests[1:], parts[1:], strict=True):
        total = joined(total, int.from_bytes(digest, "big"), part.size)
    return base64.b64encode(total.to_bytes(len(digests[0]), "big")).decode()
