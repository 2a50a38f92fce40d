"""What a drive says of its own health, by `smartctl` where it is installed and may be used."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from pathlib import Path

SMARTCTL_TIMEOUT_S = 10.0


def device_of(path: str, sysfs: Path = Path("/sys")) -> str | None:
    """The disk under a path, as /dev/sda; None for what has none (overlays, tmpfs, pools)."""
    try:
        number = os.stat(path).st_dev
        block = (sysfs / f"dev/block/{os.major(number)}:{os.minor(number)}").resolve(strict=True)
    except OSError:
        return None
    disk = block.parent if (block / "partition").exists() else block
    return f"/dev/{disk.name}"


async def expects_to_fail(path: str) -> bool | None:
    """Its overall verdict; None when nothing is known. Ends within ANSWER_S: a hung drive is not waited for."""
    device = await asyncio.to_thread(device_of, path)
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
