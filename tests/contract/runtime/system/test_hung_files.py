"""Tests reads and writes that never return, with pipes instead of a hung mount or log collector."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading

import pytest

from node.runtime.system.file_threads import FileThreads

_FLOOD = """
import os, sys
from node.runtime.system.queued_stderr import queue_stderr
os.set_blocking(2, sys.argv[1] == "blocking")
queue_stderr(lambda count: print("dropped", count, file=sys.stderr))
for number in range(5000):
    print(number, "x" * 1000, file=sys.stderr)
print("written", flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("mode", ["blocking", "non-blocking"])
def test_each_log_line_arrives_whole_and_in_order_or_is_counted(mode) -> None:
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", _FLOOD, mode], text=True, **pipes) as process:
        assert process.stdout.readline() == "written\n"
        numbers = []
        while (words := process.stderr.readline().split())[0] != "dropped":
            assert words[1:] == ["x" * 1000]
            numbers.append(int(words[0]))
    assert numbers == sorted(set(numbers))
    assert len(numbers) + int(words[1]) == 5000


async def test_a_hung_file_holds_one_thread_however_often_it_is_read(tmp_path) -> None:
    os.mkfifo(hung := tmp_path / "hung")
    threads, before = FileThreads(), set(threading.enumerate())
    for _ in range(20):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(threads.run(hung.read_text), 0.005)
    assert len(set(threading.enumerate()) - before) == 1
    reading = asyncio.ensure_future(threads.run(hung.read_text))
    with pytest.raises(FileNotFoundError):
        await threads.run((tmp_path / "missing").read_text)
    hung.write_text("back")
    assert await reading == "back"
