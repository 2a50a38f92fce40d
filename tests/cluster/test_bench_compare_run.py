"""Runs the comparison's client against a faulty server, and the whole command against real ones."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from bench.cluster import ROOT
from bench.compare.cases import SMALL, Case
from bench.compare.client import Client
from bench.compare.cluster import ONE_DRIVE, start_cluster
from bench.compare.network import create_network
from bench.compare.realistic import parquet_query
from bench.compare.realistic.cases import PARQUET_QUERY, REALISTIC
from bench.compare.realistic.client import RealisticClient
from bench.compare.realistic.session import WrongBytes
from bench.compare.systems import Holdfast
from bench.http_engine import MIB
from bench.rounds import Figures
from chaos.http_client import Connection, Credentials, Response, parse_endpoint
from chaos.lab.linux_helpers import LabError
from tests.servers.process import find_program

from .faulty_s3 import FaultyS3Server


def require_network() -> None:
    try:
        with create_network():
            pass
    except (LabError, FileNotFoundError) as error:
        pytest.skip(str(error))


def run_comparison(folder: Path, *options: str) -> tuple[str, list[Figures]]:
    """Returns the report and the figures of one short round, which must leave no data."""
    require_network()
    saved = folder / "results.json"
    argv = [sys.executable, "-m", "bench.compare", "--system=holdfast", *options]
    argv += ["--rounds=1", "--seconds=0.2", f"--dir={folder}", f"--json={saved}"]
    with subprocess.Popen(argv, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            report, _ = process.communicate(timeout=110)
        finally:
            process.terminate()  # unlike a kill, this lets it stop its servers
    assert process.returncode == 0 and list(folder.iterdir()) == [saved]
    return report, json.loads(saved.read_text())["comparison"]


def flip_a_downloaded_bit() -> AbstractContextManager[object]:
    """Changes the last byte of the first chunk of each download."""
    request = Connection.request

    def damage(*args: Any, on_data: Callable[[bytes], None], **options: Any) -> Response:
        masks = iter([1])

        def receive(data: bytes) -> None:
            on_data(data[:-1] + bytes([data[-1] ^ next(masks, 0)]))

        return request(*args, on_data=receive, **options)

    return mock.patch.object(Connection, "request", damage)


@pytest.mark.parametrize("size", [SMALL, MIB])
def test_another_objects_bytes_are_an_error(store: FaultyS3Server, size: int) -> None:
    client = Client([parse_endpoint(store.endpoint)], Credentials(access_key="a", secret_key="s"))
    put, get = (Case(name=op, op=op, size=size, connections=2) for op in ("put", "get"))
    assert not client.run(put, count=2).errors and not client.run(get, count=4).errors
    store.objects = dict(zip(store.objects, reversed(store.objects.values()), strict=True))
    assert client.run(get, count=4).errors == {"bytes differ": 4}


@pytest.mark.full
@pytest.mark.parametrize(
    ("layout", "other"), [("1x1", "Floor"), ("1x4", "Garage"), ("4x4", "Garage")]
)
def test_a_short_comparison_reports_both_systems_and_leaves_no_data(
    tmp_path: Path, layout: str, other: str
) -> None:
    find_program("garage")  # the peer that starts fastest
    report, rows = run_comparison(
        tmp_path, f"--system={other.lower()}", "--case=get-1m-8", f"--layout={layout}"
    )
    assert "| get-1m-8 | ms/op |" in report
    assert [(row["system"], row["errors"]) for row in rows] == [("Holdfast", 0), (other, 0)]


@pytest.mark.full
def test_the_release_another_code_and_minio_run_side_by_side(tmp_path: Path) -> None:
    find_program("minio")
    options = ["--system=minio", "--release", "--code=3+1", "--layout=1x4", "--side-by-side"]
    report, rows = run_comparison(tmp_path, *options, "--case=put-4k-1", "--case=tls-get-4k")
    systems = ["Holdfast", "Holdfast 3+1", "MinIO", "Holdfast 0.3.0"]
    assert [(row["case"], row["system"], row["errors"]) for row in rows if not row["round"]] == [
        (case, system, 0) for case in ("put-4k-1", "tls-get-4k") for system in systems
    ]
    assert "Holdfast 0.3.0: 148acab1" in report and "Slower than Holdfast 0.3.0" in report


@pytest.mark.parametrize("tls", [False, True], ids=["http", "https"])
def test_every_realistic_case_runs_and_a_wrong_byte_fails_it(tmp_path: Path, tls: bool) -> None:
    require_network()
    find_program("mc")
    with (
        start_cluster(Holdfast(), ONE_DRIVE, tmp_path, tls=tls) as cluster,
        closing(RealisticClient(cluster)) as client,
    ):
        for case in (case for case in REALISTIC if case.tls == tls):
            client.prepare(case)
            counters = client.run(case, count=1)
            assert (len(counters.done_at), counters.error_sample) == (1, ""), case.name
            if case.op == "put":
                client.verify()
                client.run(case, count=1)
                with flip_a_downloaded_bit(), pytest.raises(WrongBytes):
                    client.verify()
            elif case.op == "get":
                with flip_a_downloaded_bit():
                    assert client.run(case, count=1).errors == {"WrongBytes": 1}, case.name
            elif case == PARQUET_QUERY:
                with mock.patch.object(parquet_query, "compute_result", return_value=[[0, 0, 0]]):
                    assert client.run(case, count=1).errors == {"WrongBytes": 1}
                # DuckDB ignores the name of the writer in the footer, so only the comparison can notice this.
                with cluster.connect() as s3:
                    path = f"/{parquet_query.PREFIX}/0.parquet"
                    body = b"Duckdb".join(s3.request("GET", path).body.rsplit(b"DuckDB", 1))
                    s3.request_expecting_status("PUT", path, body=body)
                assert "differ" in client.run(case, count=1).error_sample
