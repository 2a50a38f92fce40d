"""A selective query that DuckDB runs over Parquet files in the cluster, and the check of its result."""

from __future__ import annotations

import contextlib
import json
import random
import select
import subprocess
import tempfile
from pathlib import Path

from bench.cluster import BUCKET, ROOT, Cluster, ClusterFailed
from bench.compare.client import TIMEOUT_S
from bench.compare.realistic.session import Session, WrongBytes
from chaos.http_client import UnexpectedResponse

PYTHON = ROOT / "var/tools/clients/bin/python"
PREFIX = f"{BUCKET}/orders"
FILES, ROWS, ROW_GROUP_ROWS = 4, 1_000_000, 20_480
QUERIED_ROWS = 20_000
# Each file has every fourth order, so a query reads the footer and one or two row groups of each.
_ORDERS = """
    SELECT id, id * 40503 % 1009 AS customer, id * 2654435761 % 100003 AS amount, md5(id::VARCHAR) AS note
    FROM range({first}, {rows}, {files}) AS ids(id)
"""
_QUERY = """
    SELECT count(*), sum(amount), max(id) FROM read_parquet('s3://{prefix}/*.parquet')
    WHERE id >= {first} AND id < {end} AND customer < 100
"""


def compute_result(first: int, end: int) -> list[list[int]]:
    """Computes the query's result without DuckDB and the files."""
    ids = [each for each in range(first, end) if each * 40503 % 1009 < 100]
    return [[len(ids), sum(each * 2654435761 % 100003 for each in ids), max(ids)]]


class ParquetQuery:
    def __init__(self, cluster: Cluster, session: Session) -> None:
        """Starts DuckDB, lets it write the files, and uploads them."""
        if not PYTHON.exists():
            raise ClusterFailed("DuckDB is not installed: run `make test-setup`")
        with contextlib.ExitStack() as cleanup:
            folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=cluster.folder)))
            script = Path(__file__).with_name("duckdb_process.py")
            env = cluster.credentials.to_environment() | {"AWS_EC2_METADATA_DISABLED": "true"}
            self._process = subprocess.Popen(
                [PYTHON, "-P", script, cluster.endpoints[0], folder],
                env=cluster.env | env,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
            )
            cleanup.enter_context(self._process)
            cleanup.callback(self._process.kill)
            for number in range(FILES):
                file = folder / f"{number}.parquet"
                orders = _ORDERS.format(first=number, rows=ROWS, files=FILES)
                self._execute(f"COPY ({orders}) TO '{file.name}' (ROW_GROUP_SIZE {ROW_GROUP_ROWS})")
                session.request("PUT", f"/{PREFIX}/{file.name}", body=file.read_bytes())
            self._cleanup = cleanup.pop_all()

    def close(self) -> None:
        self._cleanup.close()

    def _execute(self, statement: str) -> object:
        requests, responses = self._process.stdin, self._process.stdout
        assert requests and responses
        requests.write(f"{json.dumps(statement)}\n".encode())
        if not select.select([responses], [], [], TIMEOUT_S)[0]:
            self._process.kill()
        if not (line := responses.readline()):
            raise UnexpectedResponse("DuckDB exited or timed out; `make test-setup` installs it")
        response = json.loads(line)
        if "error" in response:
            raise UnexpectedResponse(f"DuckDB: {response['error']}")
        return response["rows"]

    def run(self, number: int) -> None:
        first = random.Random(number).randrange(ROWS - QUERIED_ROWS)
        end = first + QUERIED_ROWS
        rows = self._execute(_QUERY.format(prefix=PREFIX, first=first, end=end))
        if rows != (expected := compute_result(first, end)):
            raise WrongBytes(f"DuckDB returned {rows} instead of {expected}")
