"""The codec gives the same shards on QEMU's default CPU, on which zfec's wheel dies of SIGILL."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

from tests.servers.process import find_system_program

PROGRAM = """
import random
from erasure.codec import Codec
from erasure.cpu import can_run_zfec
print(can_run_zfec())
for backend in (None, "zfec"):
    codec, data = Codec(12, 16, backend=backend), [random.Random(row).randbytes(999) for row in range(12)]
    parity, lost = ([bytearray(999) for _ in range(4)] for _ in range(2))
    codec.encode(data, parity)
    codec.reconstruct(dict(enumerate([*data[4:], *parity], 4)), range(4), lost)
    assert lost == data[:4]
    print(codec.backend, parity)
"""


@pytest.mark.skipif(platform.machine() != "x86_64", reason="emulates this machine's own Python")
def test_qemu64_computes_the_same_shards():
    qemu = find_system_program("qemu-x86_64")
    native, emulated = (
        subprocess.check_output([*prefix, sys.executable, "-c", PROGRAM], timeout=120).splitlines()
        for prefix in ([], [qemu, "-cpu", "qemu64"])
    )
    assert emulated == [b"False", *native[1:]]
