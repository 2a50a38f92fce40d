"""Tests which requests keep their permit while they wait for a remote server, in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from node.api.s3.admission import AdmissionController, TrafficClass
from node.base.errors import Shed
from node.base.limits import MIB
from node.runtime.guard.remote_waits import RemoteWaits, current_permit
from node.runtime.observe.metrics import Metrics
from node.runtime.system.system_resources import SystemClock
from tests.fakes.virtual_time import run_virtual


@pytest.mark.parametrize(
    ("delays_s", "sent_bytes", "refused"),
    [
        pytest.param([n / 2 for n in range(1, 49)], 0, 0, id="a long queue that moves"),
        pytest.param([5] * 48, 0, 23, id="no response"),
        pytest.param([5] * 48, 1, 0, id="a pause in begun downloads"),
        pytest.param([20] * 48, 1, 23, id="no response in begun downloads"),
    ],
)
def test_only_an_unresponsive_server_is_limited_to_half(delays_s, sent_bytes, refused) -> None:
    async def scenario() -> None:
        admission = AdmissionController(SystemClock(), Metrics().requests, 100 * MIB)
        waits = RemoteWaits("server")

        async def download(delay_s: float) -> None:
            permit = await admission.admit(TrafficClass.DOWNLOAD, MIB, MIB)
            permit.transferred_bytes = sent_bytes
            current_permit.set(permit)
            try:
                async with waits.track():
                    await asyncio.sleep(delay_s)
            finally:
                admission.release(permit)

        for _ in range(2):  # the first round leaves nothing behind
            results = await asyncio.gather(*map(download, delays_s), return_exceptions=True)
            assert Counter(map(type, results)) == Counter({Shed: refused, type(None): 48 - refused})

    run_virtual(scenario())
