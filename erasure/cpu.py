"""Finds out whether this CPU can run zfec, whose wheels are compiled for x86-64-v2.

The default CPUs of QEMU and of older Proxmox versions (qemu64, kvm64) cannot, and the process would die of SIGILL.
"""

from __future__ import annotations

import contextlib
import ctypes
import platform
from functools import cache
from pathlib import Path

_ECX_BITS = {"ssse3": 9, "sse4_1": 19, "sse4_2": 20, "popcnt": 23}  # of CPUID leaf 1


@cache
def can_run_zfec() -> bool:
    if platform.machine() != "x86_64":
        return True
    # glibc 2.33 and later report CPUID, which is right under an emulator, too.
    with contextlib.suppress(AttributeError, OSError):
        get_leaf = ctypes.CDLL(None)["__x86_get_cpuid_feature_leaf"]
        get_leaf.restype = ctypes.POINTER(ctypes.c_uint)
        return all(get_leaf(0)[2] >> bit & 1 for bit in _ECX_BITS.values())
    with contextlib.suppress(OSError):
        return _ECX_BITS.keys() <= set(Path("/proc/cpuinfo").read_text().split())
    return True
