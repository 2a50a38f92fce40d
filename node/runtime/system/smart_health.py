"""Reads a drive's SMART health status with `smartctl`, if it is installed and permitted."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from pathlib import Path

from node.runtime.system.file_threads import FileThreads

SMARTCTL_TIMEOUT_S = 10.0
_threads = FileThreads()


def find_block_device(path: str, sysfs: Path = Path("/sys")) -> str | None:
    """Returns the disk that holds a path, such as /dev/sda, or None for overlays, tmpfs and pools."""
    try:
        number = os.stat(path).st_dev
        block = (sysfs / f"dev/block/{os.major(number)}:{os.minor(number)}").resolve(strict=True)
    except OSError:
        return None
    disk = block.parent if (block / "partition").exists() else block
    return f"/dev/{disk.name}"


async def smart_predicts_failure(path: str) -> bool | None:
    """Returns whether SMART predicts a failure, or None if unknown. Times out after SMARTCTL_TIMEOUT_S."""
    try:
        device = await asyncio.wait_for(_threads.run(find_block_device, path), SMARTCTL_TIMEOUT_S)
    except TimeoutError:
        return None
    if device is None:
        return None
    try:
        process = await asyncio.create_subprocess_exec(
            *("smartctl", "--json", "--health", "--nocheck=standby", device),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
        )
    except OSError:
        return None
    try:
        output, _ = await asyncio.wait_for(process.communicate(), SMARTCTL_TIMEOUT_S)
        return not json.loads(output)["smart_status"]["passed"]
    except (TimeoutError, ValueError, KeyError):
        return None
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
