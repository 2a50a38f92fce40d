"""Reed-Solomon codec: computes parity from data, and reconstructs lost shards from any k others.

zfec defines the code (systematic, over GF(2^8) with polynomial 0x11D). Its generator matrix is extracted with unit
vectors and run by ISA-L, which gives the same bytes tens of times faster. ISA-L is loaded from the pyeclib wheel or
else from the system, and is used only if it matches zfec in a self-test. The fallback, zfec, allocates each output
row. On a CPU that cannot run zfec, erasure.field takes its place.

Buffers are passed to ISA-L by address. Both libraries release the GIL, and a codec's only state is its caches, so
threads may share one. Output rows must not overlap any other row.
"""

from __future__ import annotations

import importlib.metadata
from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from functools import lru_cache
from typing import Any, Protocol

import cffi
from zfec import Decoder, Encoder  # type: ignore[attr-defined]

from erasure.cpu import can_run_zfec
from erasure.errors import BackendUnavailable, NotEnoughShards, RowsError
from erasure.field import Matrix, build_generator_matrix, invert, multiply
from erasure.geometry import Geometry

Buffer = bytes | bytearray | memoryview

# Decode tables cached per codec, one for each pattern of lost shards; at most 8 KiB each.
_PATTERNS = 256
_GEOMETRIES = 128
_TABLE_BYTES = 32  # per coefficient, fixed by ISA-L's interface
_MAX_ROW_BYTES = (1 << 31) - 1  # ISA-L takes the length as an int

_SYSTEM_LIBRARY = "libisal.so.2"

_ffi: Any = cffi.FFI()  # type: ignore[no-untyped-call]
_ffi.cdef(
    """
    void ec_init_tables(int k, int rows, unsigned char *a, unsigned char *gftbls);
    void ec_encode_data(int len, int k, int rows, unsigned char *gftbls,
                        unsigned char **data, unsigned char **coding);
    uint32_t crc32_gzip_refl(uint32_t init_crc, const char *buf, uint64_t len);
    """
)
_ROW = _ffi.typeof("unsigned char[]")


class Backend(StrEnum):
    """The library that performs the coding."""

    ISA_L = "isa-l"
    ZFEC = "zfec"


class Codec:
    """A k-of-n codec. Shards 0 to k-1 are the unchanged data rows, and k to n-1 are parity.

    `backend` names the library, or is None for the fastest available. Raises GeometryError, or BackendUnavailable
    if the named library cannot be used.
    """

    def __init__(self, k: int, n: int, *, backend: str | None = None) -> None:
        self.geometry = Geometry(k=k, n=n)
        self.k = k
        self.n = n
        library = None if backend == Backend.ZFEC else _load_isal()
        if backend is not None and backend != Backend.ZFEC and library is None:
            raise BackendUnavailable(backend)
        if backend not in (None, *Backend):
            raise BackendUnavailable(str(backend))
        self._engine: _CodingBackend = (
            _create_reference(k, n) if library is None else _IsaL(k, n, library)
        )

    @property
    def backend(self) -> str:
        return self._engine.name

    def encode(self, data: Sequence[Buffer], parity: Sequence[Buffer]) -> None:
        """Computes the n-k parity rows from the k data rows, in place.

        Each row must be contiguous and all must have the same length. Parity rows must be writable and must not
        overlap other rows. Raises RowsError.
        """
        if len(data) != self.k or len(parity) != self.n - self.k:
            raise RowsError(
                f"{len(data)} data and {len(parity)} parity rows for {self.k} of {self.n}"
            )
        row_bytes = _common_row_length((*data, *parity))
        if row_bytes and parity:
            self._engine.encode(data, parity, row_bytes)

    def reconstruct(
        self, present: Mapping[int, Buffer], want: Sequence[int], out: Sequence[Buffer]
    ) -> None:
        """Reconstructs the shards listed in `want` into the rows of `out`, in place.

        `present` maps shard indexes to rows, and only its k lowest indexes are read. `want` must have no
        duplicates. Raises NotEnoughShards for fewer than k, or RowsError for rows that do not fit.
        """
        if len(want) != len(out):
            raise RowsError(f"{len(want)} shards wanted, {len(out)} rows to hold them")
        # zfec overruns its arrays on the C stack if a parity shard is requested twice, and loops forever on
        # duplicate or unknown inputs. Both are rejected here, for every backend.
        if len(set(want)) != len(want):
            raise RowsError(f"a shard is requested twice: {list(want)}")
        for shard in (*present, *want):
            if not 0 <= shard < self.n:
                raise RowsError(f"shard {shard} of {self.n}")
        if len(present) < self.k:
            raise NotEnoughShards(have=len(present), need=self.k)
        chosen = tuple(sorted(present)[: self.k])
        rows = [present[shard] for shard in chosen]
        row_bytes = _common_row_length((*rows, *out))
        if row_bytes and want:
            self._engine.reconstruct(chosen, rows, tuple(want), out, row_bytes)


@lru_cache(maxsize=_GEOMETRIES)
def get_codec(k: int, n: int) -> Codec:
    """Returns the shared codec for a geometry, using the fastest available backend."""
    return Codec(k, n)


def backend_name() -> str:
    """Returns the library that `get_codec` uses in this process: "isa-l" or "zfec"."""
    return Backend.ZFEC if _load_isal() is None else Backend.ISA_L


@lru_cache(maxsize=_GEOMETRIES)
def generator_matrix(k: int, n: int) -> Matrix:
    """Returns zfec's generator matrix: n rows of k coefficients, of which the first k form the identity."""
    if not can_run_zfec():
        return build_generator_matrix(k, n)
    # Byte j of the rows is the j-th unit vector, so byte j of the shards is column j.
    units = [bytes(int(i == j) for j in range(k)) for i in range(k)]
    matrix = tuple(bytes(row) for row in Encoder(k, n).encode(units, tuple(range(n))))
    assert matrix[:k] == tuple(units), "zfec's code is systematic"
    return matrix


class _CodingBackend(Protocol):
    """A coding backend. The codec has already checked that there is at least one byte and one output row."""

    @property
    def name(self) -> str: ...

    def encode(self, data: Sequence[Buffer], parity: Sequence[Buffer], row_bytes: int) -> None: ...

    def reconstruct(
        self,
        chosen: tuple[int, ...],
        rows: Sequence[Buffer],
        want: tuple[int, ...],
        out: Sequence[Buffer],
        row_bytes: int,
    ) -> None: ...


class _Zfec:
    """The reference backend, also used as the fallback."""

    name = Backend.ZFEC

    def __init__(self, k: int, n: int) -> None:
        self._k = k
        self._parity = tuple(range(k, n))
        self._encoder = Encoder(k, n)
        self._decoder = Decoder(k, n)

    def encode(self, data: Sequence[Buffer], parity: Sequence[Buffer], row_bytes: int) -> None:
        computed = self._encoder.encode(tuple(data), self._parity)
        for target, row in zip(parity, computed, strict=True):
            memoryview(target).cast("B")[:] = row

    def reconstruct(
        self,
        chosen: tuple[int, ...],
        rows: Sequence[Buffer],
        want: tuple[int, ...],
        out: Sequence[Buffer],
        row_bytes: int,
    ) -> None:
        # The decoder reorders its argument, so pass a copy.
        data = tuple(self._decoder.decode(list(rows), chosen))
        computed = self._encoder.encode(data, want)
        for target, row in zip(out, computed, strict=True):
            memoryview(target).cast("B")[:] = row


class _PortableZfec:
    """Computes zfec's code without native instructions."""

    name = Backend.ZFEC

    def __init__(self, k: int, n: int) -> None:
        self._matrix = generator_matrix(k, n)

    def encode(self, data: Sequence[Buffer], parity: Sequence[Buffer], row_bytes: int) -> None:
        shards = tuple(range(len(self._matrix)))
        self.reconstruct(shards[: len(data)], data, shards[len(data) :], parity, row_bytes)

    def reconstruct(
        self,
        chosen: tuple[int, ...],
        rows: Sequence[Buffer],
        want: tuple[int, ...],
        out: Sequence[Buffer],
        row_bytes: int,
    ) -> None:
        computed = multiply(_solve(self._matrix, chosen, want), tuple(map(bytes, rows)))
        for target, row in zip(out, computed, strict=True):
            memoryview(target).cast("B")[:] = row


def _create_reference(k: int, n: int) -> _CodingBackend:
    return _Zfec(k, n) if can_run_zfec() else _PortableZfec(k, n)


def _solve(generator: Matrix, chosen: tuple[int, ...], want: tuple[int, ...]) -> Matrix:
    """Returns the matrix that computes the wanted shards from the chosen ones."""
    # shards = G * data; so data = inverse(G[chosen]) * chosen, and wanted = G[want] * data.
    to_data = invert(tuple(generator[shard] for shard in chosen))
    return multiply(tuple(generator[shard] for shard in want), to_data)


class _IsaL:
    """The fast backend, which applies zfec's matrix with ISA-L."""

    name = Backend.ISA_L

    def __init__(self, k: int, n: int, library: Any) -> None:
        self._k = k
        self._library = library
        self._matrix = generator_matrix(k, n)
        self._encode_tables = self._build_multiplication_tables(self._matrix[k:]) if n > k else None
        # Decorating the method with lru_cache would share one size limit between all codecs.
        self._decode_tables = lru_cache(maxsize=_PATTERNS)(self._build_decode_tables)

    def encode(self, data: Sequence[Buffer], parity: Sequence[Buffer], row_bytes: int) -> None:
        self._multiply_rows(self._encode_tables, data, parity, row_bytes)

    def reconstruct(
        self,
        chosen: tuple[int, ...],
        rows: Sequence[Buffer],
        want: tuple[int, ...],
        out: Sequence[Buffer],
        row_bytes: int,
    ) -> None:
        self._multiply_rows(self._decode_tables(chosen, want), rows, out, row_bytes)

    def _build_decode_tables(self, chosen: tuple[int, ...], want: tuple[int, ...]) -> Any:
        return self._build_multiplication_tables(_solve(self._matrix, chosen, want))

    def _build_multiplication_tables(self, coefficients: Matrix) -> Any:
        tables = _ffi.new("unsigned char[]", _TABLE_BYTES * self._k * len(coefficients))
        flat = _ffi.new("unsigned char[]", b"".join(coefficients))
        self._library.ec_init_tables(self._k, len(coefficients), flat, tables)
        return tables

    def _multiply_rows(
        self, tables: Any, source: Sequence[Buffer], target: Sequence[Buffer], row_bytes: int
    ) -> None:
        # The from_buffer objects pin the buffers; they must outlive the call.
        sources = [_ffi.from_buffer(_ROW, row) for row in source]
        targets = [_ffi.from_buffer(_ROW, row, True) for row in target]
        self._library.ec_encode_data(
            row_bytes, len(sources), len(targets), tables, sources, targets
        )


def _common_row_length(rows: Sequence[Buffer]) -> int:
    """Returns the common length of the rows in bytes. Raises RowsError."""
    lengths = {memoryview(row).nbytes for row in rows}
    if len(lengths) != 1:
        raise RowsError(f"rows of unequal lengths {sorted(lengths)}")
    length = lengths.pop()
    if length > _MAX_ROW_BYTES:
        raise RowsError(f"rows of {length} bytes")
    return length


@lru_cache(maxsize=1)
def _load_isal() -> Any | None:
    for name in _isal_library_candidates():
        try:
            library = _ffi.dlopen(name)
            if _agrees_with_zfec(library):
                return library
        except OSError, AttributeError:  # not installed, or one of the two functions is missing
            continue
    return None


def _isal_library_candidates() -> Iterator[str]:
    try:
        files = importlib.metadata.files("pyeclib") or []
    except importlib.metadata.PackageNotFoundError:
        files = []
    for file in files:
        if file.name.startswith("libisal") and ".so" in file.name:
            yield str(file.locate())
    yield _SYSTEM_LIBRARY


def _agrees_with_zfec(library: Any) -> bool:
    """Compares both backends on small inputs. The lengths exercise partial SIMD vectors."""
    for k, n in ((1, 2), (8, 16), (12, 16)):
        for length in (1, 33, 64, 517):
            data = [bytes((37 * i + 11 * j + k) & 0xFF for j in range(length)) for i in range(k)]
            engines: tuple[_CodingBackend, _CodingBackend] = (
                _IsaL(k, n, library),
                _create_reference(k, n),
            )
            parity = [[bytearray(length) for _ in range(n - k)] for _ in engines]
            again = [bytearray(length) for _ in range(n - k)]
            for engine, rows in zip(engines, parity, strict=True):
                engine.encode(data, rows, length)
            kept = tuple(range(n - k, n))
            shards: list[Buffer] = [*data, *parity[1]]
            lost = tuple(range(n - k))
            engines[0].reconstruct(kept, [shards[i] for i in kept], lost, again, length)
            if parity[0] != parity[1] or again != shards[: n - k]:
                return False
    return True
