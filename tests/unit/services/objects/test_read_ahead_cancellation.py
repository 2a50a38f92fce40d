"""A download that is cancelled releases the buffers of its read-ahead."""

import asyncio
from types import SimpleNamespace
from unittest import mock

import pytest

from erasure.stripe import StripeLayout
from node.base.limits import MIB
from node.cluster.shards.download_streams import LocalShardReader
from tests.fakes.virtual_time import run_virtual


def test_cancellation_just_after_the_read_ahead_ended():
    prefetched, downloads = mock.Mock(), []

    class Reader(LocalShardReader):
        async def _read_batch(self, stripes):
            if stripes[0] == 0:
                return [mock.Mock()]
            asyncio.get_running_loop().call_soon(downloads[0].cancel)
            return [prefetched]

    async def download():
        clock = SimpleNamespace(monotonic=lambda: 0.0)
        reader = Reader(None, None, clock, b"", [b""], StripeLayout(2 * MIB, 1, MIB))
        async for _ in reader.read_stripes(0, 2, ahead=True):
            pass

    async def scenario():
        downloads.append(asyncio.ensure_future(download()))
        with pytest.raises(asyncio.CancelledError):
            await downloads[0]
        await asyncio.sleep(0)
        prefetched.release.assert_called_once()

    run_virtual(scenario())
