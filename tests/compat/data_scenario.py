"""Common operations with s3fs, pandas and pyarrow. Run by its own environment's Python."""

from __future__ import annotations

import sys

import pandas as pd
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import s3fs
from pyarrow import fs

BUCKET = "data-bucket"


def main(url: str, access_key: str, secret_key: str) -> None:
    options = {"key": access_key, "secret": secret_key, "endpoint_url": url}
    s3 = s3fs.S3FileSystem(**options)
    s3.mkdir(BUCKET)
    frame = pd.DataFrame({"n": range(50_000), "half": [n % 2 for n in range(50_000)]})
    frame.to_csv(f"s3://{BUCKET}/frame.csv", index=False, storage_options=options)
    assert pd.read_csv(f"s3://{BUCKET}/frame.csv", storage_options=options).equals(frame)
    frame.to_parquet(f"s3://{BUCKET}/frame.parquet", storage_options=options)
    read = pd.read_parquet(f"s3://{BUCKET}/frame.parquet", storage_options=options, columns=["n"])
    assert read["n"].sum() == frame["n"].sum()
    frame.to_parquet(f"s3://{BUCKET}/parts", partition_cols=["half"], storage_options=options)
    odd = pd.read_parquet(
        f"s3://{BUCKET}/parts", storage_options=options, filters=[("half", "=", 1)]
    )
    assert len(odd) == 25_000

    large = bytes(range(256)) * 50_000  # more than one part
    with s3.open(f"{BUCKET}/dir/large", "wb", block_size=5 * 2**20) as file:
        file.write(large)
    with s3.open(f"{BUCKET}/dir/large") as file:
        file.seek(-1000, 2)
        assert file.read() == large[-1000:]
    with s3.open(f"{BUCKET}/dir/large", "ab") as file:
        file.write(b"appended")
    assert s3.cat(f"{BUCKET}/dir/large") == large + b"appended"
    s3.copy(f"{BUCKET}/dir/large", f"{BUCKET}/dir/copied")
    s3.mv(f"{BUCKET}/dir/copied", f"{BUCKET}/dir/moved ü")
    assert s3.info(f"{BUCKET}/dir/moved ü")["size"] == len(large) + 8
    assert sorted(s3.ls(f"{BUCKET}/dir", detail=False)) == [
        f"{BUCKET}/dir/large",
        f"{BUCKET}/dir/moved ü",
    ]
    assert s3.glob(f"{BUCKET}/*.csv") == [f"{BUCKET}/frame.csv"]
    assert not s3.exists(f"{BUCKET}/none") and s3.isdir(f"{BUCKET}/dir")
    s3.setxattr(f"{BUCKET}/frame.csv", origin="here")
    assert s3.getxattr(f"{BUCKET}/frame.csv", "origin") == "here"
    assert s3.du(BUCKET) > len(large)

    arrow = fs.S3FileSystem(
        access_key=access_key, secret_key=secret_key, endpoint_override=url, region="us-east-1"
    )
    table = pa.table({"year": [2023, 2024, 2024], "n": [1, 2, 3]})
    ds.write_dataset(
        table, f"{BUCKET}/lake", format="parquet", filesystem=arrow, partitioning=["year"]
    )
    found = ds.dataset(f"{BUCKET}/lake", filesystem=arrow, partitioning=["year"])
    assert found.to_table(filter=ds.field("year") == 2024)["n"].to_pylist() == [2, 3]
    pq.write_table(table, f"{BUCKET}/one.parquet", filesystem=arrow)
    assert pq.read_table(f"{BUCKET}/one.parquet", filesystem=arrow).equals(table)
    with arrow.open_output_stream(f"{BUCKET}/streamed") as stream:
        stream.write(large)
    assert arrow.get_file_info(f"{BUCKET}/streamed").size == len(large)
    arrow.create_dir(f"{BUCKET}/empty/dir")
    assert arrow.get_file_info(f"{BUCKET}/empty/dir").type == fs.FileType.Directory
    arrow.delete_dir(f"{BUCKET}/lake")
    assert arrow.get_file_info(f"{BUCKET}/lake").type == fs.FileType.NotFound

    s3.invalidate_cache()
    s3.rm(BUCKET, recursive=True)
    assert not s3.exists(BUCKET)


if __name__ == "__main__":
    main(*sys.argv[1:])
