"""Reads a drive's SMART health status with `smartctl`, if it is installed and permitted."""

from __future__ import annotations

import asyncio
import contextlib
import json

from node.runtime.system.file_systems import list_disks
from node.runtime.system.file_threads import FileThreads

SMARTCTL_TIMEOUT_S = 10.0
_threads = FileThreads()


async def smart_predicts_failure(path: str) -> bool | None:
    """Returns whether SMART predicts a failure of any disk that holds the path, or None if unknown."""
    try:
        disks = await asyncio.wait_for(_threads.run(list_disks, path), SMARTCTL_TIMEOUT_S)
    except TimeoutError:
        return None
    results = set(await asyncio.gather(*(_query_disk(f"/dev/{disk}") for disk in disks)))
    # A disk in standby gives no result, and may be the one with the warning.
    return True if True in results else False if results == {False} else None


async def _query_disk(device: str) -> bool | None:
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
    except TimeoutError, ValueError, KeyError:
        return None
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
