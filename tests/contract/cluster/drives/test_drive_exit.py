"""The node knows when a stopped drive process has closed its files."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path

from tests.contract.drive_harness import LONG_S, running_drive


async def test_a_stopped_process_is_exiting_until_it_has_ended(tmp_path: Path) -> None:
    async with running_drive(tmp_path / "drive") as world:
        drive, pid = world.drive, world.drive.pid
        os.kill(pid, signal.SIGSTOP)
        try:
            drive.stop()
            assert drive.is_exiting and not drive.is_running
        finally:
            os.kill(pid, signal.SIGCONT)
        ended = asyncio.to_thread(os.waitid, os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        await asyncio.wait_for(ended, LONG_S)
        assert not drive.is_exiting
