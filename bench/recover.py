"""Measures the memory and speed of `holdfast recover`, and compares it with downloading the same objects.

    python -m bench.recover --objects 1000000
    python -m bench.recover --objects 64 --size 33554432

Objects of up to 1 KiB are written straight into the catalogs, and larger ones are uploaded. `mc mirror` downloads up
to 20,000 of them to the same file system. Both times include the program's start and a final sync.
Exits with code 1 if the recovery needs more than 512 MiB, or is less than half as fast.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from bench import cli, procfs
from bench.cluster import BenchCluster, list_drives, make_scratch_dir
from bench.scale.filler import CatalogFiller, generate_keys
from node.base.limits import KIB, MIB
from tests.servers.process import aws_client, find_program

_BUCKET, _SAMPLE_OBJECTS = "bench", 20_000
MAX_MEMORY_BYTES, MIN_SPEED_RATIO = 512 * MIB, 0.5


def _fill(cluster: BenchCluster, objects: int, size: int) -> None:
    sample = min(objects, _SAMPLE_OBJECTS)
    keys = [*generate_keys(objects - sample, "rest/"), *generate_keys(sample, "sample/")]
    cluster.create_bucket(_BUCKET)
    if size > KIB:
        s3 = aws_client("s3", cluster.endpoints[0], (cluster.access_key, cluster.secret_key))
        for key in keys:
            s3.put_object(Bucket=_BUCKET, Key=key, Body=os.urandom(size))
        return
    cluster.stop()
    with CatalogFiller(cluster.folder) as filler:
        filler.add_objects(_BUCKET, keys, size=size)
    cluster.start()


def _measure(
    name: str, command: Sequence[str | Path], env: dict[str, str], folder: Path, objects: int
) -> tuple[float, int]:
    """Returns the objects per second, and the peak memory of the command's processes."""
    sync = ["sync", "--file-system", str(folder.parents[1])]
    subprocess.run(sync, check=True)
    began, peak = time.monotonic(), 0
    with subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL) as process:
        while process.returncode is None:
            try:
                process.wait(0.25)
            except subprocess.TimeoutExpired:
                peak = max(peak, procfs.pss_bytes(procfs.with_descendants([process.pid])))
    subprocess.run(sync, check=True)
    seconds = time.monotonic() - began
    files = sum(len(names) for _, _, names in os.walk(folder))
    if process.returncode or files != objects:
        sys.exit(f"{name} wrote {files} of {objects} files, with exit code {process.returncode}")
    print(
        f"{name}: {objects:,} objects in {seconds:.1f} s, {objects / seconds:,.1f}/s, {peak // MIB} MiB"
    )
    return objects / seconds, peak


def main() -> int:
    parser = cli.build_parser("bench.recover", __doc__)
    parser.add_argument("--objects", type=int, default=_SAMPLE_OBJECTS)
    parser.add_argument("--size", type=int, default=KIB, help="bytes of each object")
    parser.add_argument("--drives", type=int, default=4)
    parser.add_argument("--on-disk", action="store_true", help="instead of tmpfs")
    options = parser.parse_args()
    mc, folder = find_program("mc"), make_scratch_dir(on_disk=options.on_disk)
    with BenchCluster(folder, {}, nodes=1, drives=options.drives) as cluster:
        _fill(cluster, options.objects, options.size)
        url = cluster.endpoints[0].replace("://", f"://{cluster.access_key}:{cluster.secret_key}@")
        env = cluster.env | {"MC_HOST_store": url, "MC_UPDATE": "off"}
        copy, out = folder / "download" / _BUCKET, folder / "recovered"
        command = [mc, "mirror", "--quiet", f"store/{_BUCKET}/sample", copy]
        download, _ = _measure(
            "download", command, env, copy, min(options.objects, _SAMPLE_OBJECTS)
        )
        cluster.stop()
        drives = list_drives(folder, 1, options.drives)
        command = [sys.executable, "-m", "node.cli", "recover", *drives, "--to", out]
        speed, peak = _measure("recover", command, cluster.env, out / _BUCKET, options.objects)
        _, again = _measure("repeated", command, cluster.env, out / _BUCKET, options.objects)
    print(f"the recovery has {speed / download:.2f} times the speed of the download")
    return int(max(peak, again) > MAX_MEMORY_BYTES or speed < MIN_SPEED_RATIO * download)


if __name__ == "__main__":
    cli.run_main(main)
