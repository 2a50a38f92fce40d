"""Checks against a faulty S3 server that the ledger and upload clients detect lost and corrupt data."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from chaos.cluster_probe import wait_for
from chaos.http_client import Credentials, sign_request
from chaos.ledger import KeyState, OperationRecord, expected_body, summarize_run

from .faulty_s3 import FaultyS3Server

ROOT = Path(__file__).parents[2]
KEYS = Credentials(access_key="tester", secret_key="a secret of tests")
RATE = 150


def client(module: str, *argv: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", f"chaos.{module}", *argv],
        cwd=ROOT,
        env=KEYS.to_environment(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def start_ledger(
    store: FaultyS3Server, action: str, journal: Path, *argv: str
) -> subprocess.Popen[str]:
    common = ["--endpoints", store.endpoint, "--journal", str(journal), "--conns", "3"]
    return client("ledger", action, *common, "--large", "100000", "--slots", "4", *argv)


def write(store: FaultyS3Server, journal: Path) -> dict[str, Any]:
    """Runs the ledger for a number of writes instead of a time, so that a busy machine tests as much as an idle one."""
    with start_ledger(store, "write", journal, "--seconds", "100", "--rate", str(RATE)) as process:
        wait_for("100 writes", lambda: store.writes >= 100, 60, 0.01)
        return json.loads(process.communicate("stop\n", timeout=30)[0])


def verify(store: FaultyS3Server, journal: Path) -> dict[str, Any]:
    with start_ledger(store, "verify", journal) as process:
        return json.loads(process.communicate(timeout=60)[0])


def test_correct_server_passes(store: FaultyS3Server, tmp_path: Path) -> None:
    journal = tmp_path / "journal"
    figures = write(store, journal)
    assert figures["failed"] == 0 and figures["wrong"] == []
    allowed = RATE * (figures["end"] - figures["begin"]) + 3  # each connection starts with one
    assert 100 <= sum(figures["ok"].values()) <= allowed
    assert set(figures["ok"]) >= {"put", "get"}
    back = verify(store, journal)
    assert back == {"keys": figures["keys"], "wrong": [], "failed": 0, "failures": []}


@pytest.mark.parametrize("mode", ["forgets", "damages"])
def test_dropped_and_corrupted_writes_are_detected(
    store: FaultyS3Server, tmp_path: Path, mode: str
) -> None:
    store.mode = mode
    journal = tmp_path / "journal"
    figures = write(store, journal)
    back = verify(store, journal)
    assert figures["failed"] == 0
    assert figures["wrong"] or back["wrong"]


@pytest.mark.parametrize("mode", ["refuses", "refuses but does"])
def test_a_refused_write_may_or_may_not_have_happened(
    store: FaultyS3Server, tmp_path: Path, mode: str
) -> None:
    store.mode = mode
    journal = tmp_path / "journal"
    figures = write(store, journal)
    assert figures["failed"] > 3 and "503" in figures["failures"][0]["why"]
    assert figures["wrong"] == []
    assert verify(store, journal)["wrong"] == []


def test_an_acknowledged_write_that_is_lost_later_is_found(
    store: FaultyS3Server, tmp_path: Path
) -> None:
    journal = tmp_path / "journal"
    write(store, journal)
    path = sorted(store.objects)[0]
    del store.objects[path]
    wrong = verify(store, journal)["wrong"]
    assert len(wrong) == 1 and wrong[0].startswith(path.removeprefix("/ledger/"))


def test_stale_corrupt_and_missing_values_are_detected() -> None:
    slot = KeyState(key="k", size=10, last=2)
    slot.record_ack(1)
    slot.record_unknown_outcome(2)
    assert slot.find_read_error(200, expected_body("k", 1, 10)) is None
    # The write of unknown outcome took effect.
    assert slot.find_read_error(200, expected_body("k", 2, 10)) is None
    assert "stale version 1" in str(slot.find_read_error(200, expected_body("k", 1, 10)))
    assert "damaged" in str(slot.find_read_error(200, expected_body("k", 2, 10)[:-1] + b"\0"))
    assert "another key" in str(slot.find_read_error(200, expected_body("j", 2, 10)))
    assert "missing" in str(slot.find_read_error(404, b""))


def test_the_longest_gap_counts_the_ends_of_the_run() -> None:
    done = [
        OperationRecord(start=t, end=t + 0.1, kind="put", failure=why)
        for t, why in [(10.0, None), (10.5, None), (12.0, "503"), (13.0, None)]
    ]
    figures = summarize_run(done, 9.0, 14.0)
    assert figures["longest_gap_s"] == pytest.approx(2.5)
    assert figures["longest_gap_at"] == pytest.approx(10.6)
    assert figures["failed"] == 1 and figures["ok"] == {"put": 3}
    assert [row["s"] for row in figures["seconds"]] == [0, 1, 2, 3, 4, 5]


def test_stall_shows_as_a_gap_and_the_ledger_stops_on_request(
    store: FaultyS3Server, tmp_path: Path
) -> None:
    common = ["--endpoints", store.endpoint, "--journal", str(tmp_path / "j"), "--conns", "2"]
    process = client("ledger", "write", *common, "--reads", "0", "--rate", "100", "--seconds", "60")
    assert process.stdin is not None
    wait_for("ten writes", lambda: store.writes >= 10, 60, 0.01)
    store.gate.clear()
    begun = time.monotonic()
    time.sleep(0.8)  # the stall to be measured
    held = time.monotonic() - begun
    store.gate.set()
    out, _ = process.communicate("stop\n", timeout=30)
    figures = json.loads(out)
    assert figures["failed"] == 0
    assert figures["longest_gap_s"] > held - 0.3
    assert figures["longest_stall_s"] > held - 0.3


@pytest.mark.parametrize("how", [["--conns", "2"], ["--streamed"]])
def test_an_upload_marks_its_progress_and_is_verified(
    store: FaultyS3Server, how: list[str]
) -> None:
    common = ["--endpoint", store.endpoint, "--size-mb", "9", "--part-mb", "2"]
    process = client("upload", "put", *common, *how)
    lines = process.communicate(timeout=60)[0].splitlines()
    assert lines[0].startswith("mark 45 ")
    figures = json.loads(lines[1])
    assert figures["failure"] is None and figures["longest_gap_s"] > 0
    good = json.loads(client("upload", "verify", *common).communicate(timeout=60)[0])
    assert good == {"failure": None, "mib": 9, "wrong_mib": 0}
    (path,) = store.objects
    damaged = bytearray(store.objects[path])
    damaged[5_000_000] ^= 1
    store.objects[path] = bytes(damaged)
    bad = json.loads(client("upload", "verify", *common).communicate(timeout=60)[0])
    assert bad["wrong_mib"] == 1


def test_signature_matches_botocore() -> None:
    auth = pytest.importorskip("botocore.auth")
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials as BotoCredentials

    target, headers = sign_request(KEYS, "GET", "h:1", "/b/k é", [("prefix", "a/b"), ("x", "")])
    request = AWSRequest(method="GET", url=f"http://h:1{target}")
    request.headers["X-Amz-Content-SHA256"] = "UNSIGNED-PAYLOAD"
    request.context["timestamp"] = headers["x-amz-date"]
    boto = BotoCredentials(KEYS.access_key, KEYS.secret_key)
    signer = auth.S3SigV4Auth(boto, "s3", "us-east-1")
    request.headers["host"] = "h:1"
    request.headers["x-amz-date"] = headers["x-amz-date"]
    to_sign = signer.string_to_sign(request, signer.canonical_request(request))
    assert headers["Authorization"].endswith(signer.signature(to_sign, request))
