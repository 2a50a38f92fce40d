"""Sends a message through Apprise in a process of its own, which can be killed and whose memory is returned."""

from __future__ import annotations

import asyncio
import contextlib
import math
import sys
from collections.abc import Sequence

import msgspec

from node.app.alerting.messages import Message
from node.base.config.options import Secret
from node.runtime.network.verification import get_trusted_authorities

SEND_TIMEOUT_S = 40.0


def name_targets(urls: Sequence[Secret]) -> dict[str, Secret]:
    """Names each URL by its position and scheme. Any other part, even the host, can be a token."""
    return {f"{n} ({url.value.partition(':')[0]})": url for n, url in enumerate(urls, 1)}


async def send_message(
    url: Secret, message: Message | None, timeout_s: float = SEND_TIMEOUT_S
) -> str:
    """Returns why the delivery failed, or "". Without a message, it only validates the URL."""
    request = {
        "url": url.value,
        "message": message,
        "authorities": get_trusted_authorities(),
        "lifetime_s": math.ceil(timeout_s) + 5,
    }
    try:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "node.app.alerting.apprise_process"),
            stdin=asyncio.subprocess.PIPE,  # other users could read a command line
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
        )
    except OSError as error:
        return f"Apprise cannot be started: {error.strerror}"
    try:
        async with asyncio.timeout(timeout_s):
            output, _ = await process.communicate(msgspec.json.encode(request))
    except TimeoutError:
        return "timed out"
    except OSError, RuntimeError:  # uvloop raises RuntimeError for a closed pipe
        return "Apprise exited before it read the message"
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), 1.0)
    return (
        f"Apprise exited with code {process.returncode}" if process.returncode else output.decode()
    )
