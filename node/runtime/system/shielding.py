"""Lets a caller be cancelled without cancelling the work that it waits for."""

from __future__ import annotations

import asyncio


def shield[T](work: asyncio.Future[T]) -> asyncio.Future[T]:
    """Like `asyncio.shield`, but leaves a later failure of the work to its other owners.

    Once the caller is cancelled, asyncio's version logs every failure as an error, even one that another caller or a
    callback handles. A failure that nothing retrieves is still logged, as for any future.
    """
    if work.done():
        return work
    waiter: asyncio.Future[T] = work.get_loop().create_future()

    def pass_on(_: asyncio.Future[T]) -> None:
        if work.cancelled():
            waiter.cancel()
        elif waiter.cancelled():
            work.exception()  # both ended in one iteration of the loop
        elif (error := work.exception()) is not None:
            waiter.set_exception(error)
        else:
            waiter.set_result(work.result())

    def stop_waiting(_: asyncio.Future[T]) -> None:
        if not work.done():  # long work would otherwise keep every caller that gave up
            work.remove_done_callback(pass_on)

    work.add_done_callback(pass_on)
    waiter.add_done_callback(stop_waiting)
    return waiter
