"""A cancelled caller neither stops shared work nor makes its handled failure an error in the log."""

from __future__ import annotations

import asyncio
import gc
import weakref

import pytest

from node.runtime.system.shielding import shield


@pytest.fixture
async def logged():
    found = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _, error: found.append(error["message"])
    )
    return found


async def test_the_caller_gets_the_result_the_failure_or_the_cancellation():
    works = [asyncio.Future() for _ in range(3)]
    waiters = [shield(work) for work in works]
    works[0].set_result(7)
    works[1].set_exception(KeyError("lost"))
    works[2].cancel()
    outcomes = await asyncio.gather(*waiters, return_exceptions=True)
    assert outcomes[0] == await shield(works[0]) == 7
    assert [type(each) for each in outcomes[1:]] == [KeyError, asyncio.CancelledError]


@pytest.mark.parametrize("iterations", range(3))
async def test_a_failure_that_another_caller_handles_is_not_logged(logged, iterations):
    work = asyncio.Future()
    leaving, staying = shield(work), shield(work)
    leaving.cancel()
    for _ in range(iterations):
        await asyncio.sleep(0)
    work.set_exception(KeyError("lost"))
    with pytest.raises(KeyError):
        await staying
    assert logged == []


async def test_a_failure_that_nothing_handles_is_logged(logged):
    work = asyncio.Future()
    shield(work).cancel()
    await asyncio.sleep(0)
    work.set_exception(KeyError("lost"))
    del work
    gc.collect()
    assert logged == ["Future exception was never retrieved"]


async def test_unfinished_work_does_not_keep_callers_that_left():
    work = asyncio.Future()
    waiter = shield(work)
    waiter.cancel()
    reference = weakref.ref(waiter)
    del waiter
    await asyncio.sleep(0)
    assert reference() is None and not work.done()
