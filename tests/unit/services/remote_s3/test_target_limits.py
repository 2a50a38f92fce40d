"""Tests the syntax and the reloading of a target's bandwidth and concurrency."""

from __future__ import annotations

import pytest

from node.base.config.declarations import BY_NAME
from node.runtime.observe.log import get_logger
from node.runtime.system.system_resources import SystemClock
from node.services.remote_s3.client import RemoteTargets
from node.services.remote_s3.credential_reload import CredentialReloader

parse = BY_NAME["replication_targets"].parse


@pytest.mark.parametrize("text", ["10MiB", "10M", "10MB", "10485760"])
def test_a_bandwidth_is_a_size(text):
    remote = parse(f"a=https://key:secret@host?concurrency=7&bandwidth={text}&region=r")["a"]
    assert (remote.bandwidth, remote.concurrency, remote.region) == (10 * 2**20, 7, "r")


@pytest.mark.parametrize(
    "query",
    [
        *(f"bandwidth={text}" for text in ("", "0", "63KiB", "-1M", "100Mb", "100Mbit", "hidden")),
        *(f"concurrency={text}" for text in ("", "0", "1025", "1.5", "٣", "hidden")),
        "bandwidth=1M&bandwidth=2M",
    ],
)
def test_a_bad_limit_is_refused_by_name_without_quoting_the_text(query):
    with pytest.raises(ValueError, match=query.partition("=")[0]) as raised:
        parse(f"a=https://key:hidden@host?{query}")
    assert "hidden" not in str(raised.value)


async def test_limits_follow_the_targets_file(tmp_path, monkeypatch):
    monkeypatch.setattr("node.services.remote_s3.credential_reload.REMOTE_CREDENTIALS_S", 0)
    path, clock, text = tmp_path / "targets", SystemClock(), "a=http://key:secret@host"
    file = CredentialReloader(str(path), clock, get_logger("test"))
    targets = RemoteTargets(parse(f"{text}?concurrency=2"), None, None, clock, file)
    assert targets.get_limits("a") == (None, 2)
    for query, expected in (
        ("?bandwidth=1M", (2**20, None)),
        ("?bandwidth=1", (2**20, None)),
        ("", (None, None)),
    ):
        path.write_text(text + query)
        await targets.get_current_config("a")
        assert targets.get_limits("a") == expected
