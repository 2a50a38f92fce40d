"""Runs SQL in DuckDB, in the environment of the test clients: python duckdb_process.py ENDPOINT FOLDER

Each line of input is a statement, and each line of output its result, both in JSON. DuckDB reads S3 through s3fs,
because its own httpfs extension is a download at run time. Each range is compared with the file of that name in FOLDER.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any

import duckdb
import s3fs


class ComparingFileSystem(s3fs.S3FileSystem):
    retries = 1  # counts attempts

    def _open(self, path: str, *args: Any, **options: Any) -> Any:
        file = super()._open(path, *args, **options)
        fetch = file.cache.fetcher

        def fetch_and_compare(start: int, end: int) -> bytes:
            data: bytes = fetch(start, end)
            with open(Path(path).name, "rb") as original:
                if data != os.pread(original.fileno(), end - start, start):
                    raise ValueError(f"bytes {start} to {end} of {path} differ")
            return data

        file.cache.fetcher = fetch_and_compare
        return file


def main(endpoint: str, folder: str) -> None:
    os.chdir(folder)
    database = duckdb.connect(
        config={"autoinstall_known_extensions": False, "autoload_known_extensions": False}
    )
    # Without caches and read-ahead, each query sends the ranges that DuckDB asks for.
    database.execute("SET enable_external_file_cache = false; SET enable_progress_bar = false")
    database.register_filesystem(
        ComparingFileSystem(
            endpoint_url=endpoint,
            default_cache_type="none",
            use_listings_cache=False,
            config_kwargs={"region_name": "us-east-1", "retries": {"total_max_attempts": 1}},
        )
    )
    for line in sys.stdin:
        try:
            response: dict[str, object] = {"rows": database.execute(json.loads(line)).fetchall()}
        except duckdb.Error as error:
            response = {"error": str(error)[-500:]}
        print(json.dumps(response), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
