"""Tests that a node's memory usage includes its child processes."""

from __future__ import annotations

import subprocess
import sys

from node.base.limits import MIB
from node.runtime.system.memory_usage import process_tree_memory_bytes

HOLD = "held = b'x' * (60 << 20); print(len(held), flush=True); input()"


def test_memory_usage_includes_child_processes() -> None:
    before = process_tree_memory_bytes()
    assert before > 10 * MIB
    with subprocess.Popen(
        [sys.executable, "-c", HOLD], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as child:
        assert child.stdout is not None
        child.stdout.readline()
        assert 60 * MIB < process_tree_memory_bytes() - before < 100 * MIB
        child.communicate("\n", timeout=20)
    assert process_tree_memory_bytes() - before < 20 * MIB
