"""Compares erasure.crc with zlib."""

import random
import runpy
import zlib
from types import SimpleNamespace

import pytest

from erasure import codec, crc


@pytest.mark.parametrize("size", [0, 1, 8191, 8192, 8193, 1_000_003])
@pytest.mark.parametrize("previous", [0, 0xFEDCBA98])
def test_crc32_equals_zlib(size: int, previous: int) -> None:
    unaligned = memoryview(random.Random(size).randbytes(size + 3))[3:]
    assert crc.crc32(unaligned, previous) == zlib.crc32(unaligned, previous)


@pytest.mark.parametrize("library", [None, SimpleNamespace(crc32_gzip_refl=lambda *_: 0)])
def test_zlib_replaces_a_missing_or_wrong_library(library, monkeypatch) -> None:
    monkeypatch.setattr(codec, "_load_isal", lambda: library)
    reloaded = runpy.run_path(crc.__file__)["crc32"]
    assert reloaded(bytes(100_000), 7) == zlib.crc32(bytes(100_000), 7)
