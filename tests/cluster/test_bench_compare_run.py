"""Runs the comparison's client against a faulty server, and the whole command against real ones."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from bench.cluster import ROOT
from bench.compare.cases import SMALL, Case
from bench.compare.client import Client
from bench.compare.network import create_network
from bench.http_engine import MIB
from chaos.http_client import Credentials, parse_endpoint
from chaos.lab.linux_helpers import LabError
from tests.servers.process import find_program

from .faulty_s3 import FaultyS3Server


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
    try:
        with create_network():
            pass
    except (LabError, FileNotFoundError) as error:
        pytest.skip(str(error))
    saved = tmp_path / "results.json"
    argv = [sys.executable, "-m", "bench.compare", "--system=holdfast"]
    argv += [
        f"--system={other.lower()}",
        "--case=get-1m-8",
        f"--layout={layout}",
        "--rounds=1",
        "--seconds=0.2",
        f"--dir={tmp_path}",
        f"--json={saved}",
    ]
    with subprocess.Popen(argv, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            report, _ = process.communicate(timeout=110)
        finally:
            process.terminate()  # unlike a kill, this lets it stop its servers
    assert process.returncode == 0 and "| get-1m-8 | ms/op |" in report
    rows = json.loads(saved.read_text())["comparison"]
    assert [(row["system"], row["errors"]) for row in rows] == [("Holdfast", 0), (other, 0)]
    assert list(tmp_path.iterdir()) == [saved]
