"""Tests that the flusher's thread misses no wake-up, and when it takes over from the serving thread."""

import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from node.base import limits
from node.storage_engine.ack_record import AckRecord
from node.storage_engine.catalog import wal_flusher
from node.storage_engine.catalog.wal_flusher import WalFlusher

TIMEOUT_S = 30.0


def start_flusher(send, sync_wal=lambda: None):
    engine = SimpleNamespace(latest_sequence_number=lambda: 1, sync_wal=sync_wal)
    catalog = SimpleNamespace(
        no_parity=False, written=0, durable=0, engine=engine, sync_segments=lambda: None
    )
    return WalFlusher(catalog, send, pytest.fail, AckRecord())


def test_concurrent_writers_each_get_every_reply():
    inboxes = [queue.Queue() for _ in range(4)]

    def send(replies):
        for writer, reply in replies:
            inboxes[writer].put(reply)

    def write(writer):
        for number in range(500):
            flusher.reply_after_flush([(writer, b"%d" % number)])
            assert inboxes[writer].get(timeout=TIMEOUT_S) == b"%d" % number

    flusher = start_flusher(send)
    with ThreadPoolExecutor(len(inboxes)) as pool:
        list(pool.map(write, range(len(inboxes))))
    assert flusher.stop(TIMEOUT_S)


@pytest.mark.parametrize("delay_s", [0.0, 2e-5, 1e-3])
def test_lazy_flush_runs_without_further_writes(monkeypatch, delay_s):
    monkeypatch.setattr(limits, "DRIVE_LAZY_SYNC_S", delay_s)
    flusher = start_flusher(pytest.fail)
    for _ in range(100):
        flushed = threading.Event()
        flusher.schedule_flush([flushed.set])
        assert flushed.wait(TIMEOUT_S)
    assert flusher.stop(TIMEOUT_S)


def test_reply_that_arrives_during_a_sync_gets_its_own_sync_before_the_thread_stops():
    events, began, may_finish = [], threading.Event(), threading.Event()

    def sync_wal():
        began.set()
        may_finish.wait(TIMEOUT_S)
        events.append("sync")

    flusher = start_flusher(events.extend, sync_wal)
    flusher.reply_after_flush([(1, b"")])
    assert began.wait(TIMEOUT_S)
    flusher.reply_after_flush([(2, b"")])
    assert not flusher.stop(0.0)
    may_finish.set()
    assert flusher.stop(TIMEOUT_S)
    assert events == ["sync", (1, b""), "sync", (2, b"")]


@pytest.mark.parametrize(
    ("waits_s", "stays_inline"),
    [([0.0, 0.02, 0.02] * 9, True), ([0.008] * 3, False), ([1.0], False)],
    ids=["busy machine", "slow device", "stall"],
)
def test_only_a_slow_device_ends_inline_flushes(monkeypatch, waits_s, stays_inline):
    waits_s = [0.0] * 30 + waits_s
    moments = (moment for wait_s in waits_s for moment in (0.0, wait_s))
    monkeypatch.setattr(wal_flusher, "_read_waiting_clock", lambda: next(moments))
    flusher = start_flusher(pytest.fail)
    for _ in waits_s:
        flusher.flush(answers=True)
    assert flusher.inline_flushes > 8 if stays_inline else flusher.inline_flushes < 1
    assert flusher.stop(TIMEOUT_S)


def test_a_slow_device_is_timed_rarely_and_its_recovery_is_still_noticed(monkeypatch):
    device = SimpleNamespace(now_s=0.0, wait_s=0.008, readings=0)

    def read_clock():
        device.readings += 1
        return device.now_s

    def sync_wal():
        device.now_s += device.wait_s

    monkeypatch.setattr(wal_flusher, "_read_waiting_clock", read_clock)
    flusher = start_flusher(pytest.fail, sync_wal)
    for _ in range(160):
        flusher.flush(answers=True)
    assert device.readings <= 20 and flusher.inline_flushes < 1
    device.wait_s = 0.0
    for _ in range(40):
        flusher.flush(answers=True)
    assert flusher.inline_flushes > 1
    assert flusher.stop(TIMEOUT_S)
