"""The clock counts the CPU time that descendants measure for themselves."""

import subprocess
import sys

import pytest

from tests.runner.cpu_clock import CpuClock

BUSY = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\n"


@pytest.mark.parametrize("use_counter", [True, False])
def test_a_server_counts_while_it_runs(use_counter):
    clock = CpuClock(use_counter=use_counter)
    clock.lap()
    command = [sys.executable, "-c", BUSY + "open(0).read()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        server.stdout.readline()
        assert clock.lap() > 0.2


def test_an_orphan_counts():
    clock = CpuClock()
    if not clock.counts_orphans:
        pytest.skip(
            "counting orphans needs perf_event_open, which this kernel or container forbids"
        )
    program = "import os\nif os.fork(): os._exit(0)\n" + BUSY
    subprocess.check_output([sys.executable, "-c", program], timeout=100)
    assert clock.lap() > 0.2
