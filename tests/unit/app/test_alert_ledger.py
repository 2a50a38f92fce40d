"""Tests the ledger of notifications, its files and the list of targets."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from node.app.alerting.ledger import MAX_RESOLVED, RETRY_RESOLVED_S, Ledger
from node.app.alerting.ledger_files import FILE_NAME, LedgerFiles
from node.base.config.declarations import BY_NAME
from node.runtime.observe.alerts import Alert
from node.runtime.system.file_threads import FileThreads


def fire(ledger: Ledger, key: str, now_s: float, node: str = "node1") -> None:
    ledger.record_firing(Alert("DriveFull", "warning", key, now_s, key), node, ["mail"], now_s)


@pytest.mark.parametrize("seed", range(10))
def test_copies_agree_whatever_the_order_of_merges_and_the_clocks(seed: int) -> None:
    rng, states = random.Random(seed), []
    copies = {node: Ledger() for node in ("node1", "node2", "node3")}
    for _ in range(40):
        node, key, now_s = rng.choice(list(copies)), rng.choice("ab"), rng.randrange(1, 5)
        ledger = copies[node]
        ledger.merge(rng.sample(states, min(1, len(states))))
        fire(ledger, key, now_s, node)
        assert ledger.incidents[key].is_firing
        sending = ledger.list_undelivered("mail", now_s)
        if resolves := rng.random() < 0.5:
            ledger.record_resolved(ledger.incidents[key], rng.randrange(1, 5))
        ledger.record_delivery("mail", sending)
        assert ledger.list_undelivered("mail", now_s) == [ledger.incidents[key]] * resolves
        states += ledger.incidents.values()
    for ledger in copies.values():
        ledger.merge(rng.sample(states, len(states)))
    assert copies["node1"].incidents == copies["node2"].incidents == copies["node3"].incidents


def test_resolved_alerts_are_limited_in_number_and_retries() -> None:
    ledger = Ledger()
    fire(ledger, "lasting", 1)
    for key in map(str, range(MAX_RESOLVED + 5)):
        fire(ledger, key, 2)
        ledger.record_resolved(ledger.incidents[key], 3)
    assert len(ledger.list_undelivered("mail", 4)) == MAX_RESOLVED + 1
    assert ledger.list_undelivered("mail", 4 + RETRY_RESOLVED_S) == [ledger.incidents["lasting"]]
    assert ledger.list_undelivered("added later", 4) == []


async def test_one_intact_copy_is_enough(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
    monkeypatch.setattr("node.app.alerting.ledger_files._WAIT_S", 60)
    drives = [str(tmp_path / name) for name in ("damaged", "intact", "unmounted")]
    for folder in ("damaged/catalog", "intact/catalog", "unmounted"):
        (tmp_path / folder).mkdir(parents=True)
    before, after = Ledger(), Ledger()
    fire(before, "disk1", 1)
    assert await LedgerFiles(before, "node1", drives, FileThreads()).synchronize(drives)
    damaged = tmp_path / "damaged/catalog" / FILE_NAME
    damaged.write_bytes(damaged.read_bytes().replace(b"disk1", b"disk3"))
    await LedgerFiles(after, "node1", drives, FileThreads()).synchronize(drives)
    assert after.incidents == before.incidents
    assert not list((tmp_path / "unmounted").iterdir())


@pytest.mark.parametrize(
    "text", ["sesame", "json://a/sesame,json://b", "json://a:open sesame@b", "json://sesame " * 9]
)
def test_a_malformed_list_is_refused_without_quoting_it(text: str) -> None:
    with pytest.raises(ValueError, match="URL") as refused:
        BY_NAME["alert_urls"].parse(text)
    assert "sesame" not in str(refused.value)
