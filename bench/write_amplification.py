"""Measures the bytes that one real drive process writes for each byte of small shards. Needs root.

The drive is a file system on a loop device, whose counters include the journal. Keys are random, and each connection
sends its next commit when the last one is acknowledged, so the drive forms its own batches. Objects are coded 8+8.

    python -m bench.write_amplification                                # every size, 200 MiB stored
    python -m bench.write_amplification --objects mix --stored-mib 5120
    python -m bench.write_amplification --objects mix --overwrite      # at 70 % full
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import random
import select
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from bench.keys import name_key
from bench.loop_drives import LoopDrive, create_loop_drives, find_missing_facility
from bench.procfs import pss_bytes
from chaos.lab.linux_helpers import open_pidfd
from node.base.limits import DRIVE_STATE_CHECK_S, GIB, KIB, MIB
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as rec
from node.runtime.drive_client import DriveProcess, DriveProcessOptions
from node.runtime.system.arena import Arena

DRIVE = bytes(range(1, 17))
DATA_SHARDS = 8
FRAME_BYTES = 16  # a shard's checksum
OBJECTS = {  # KiB
    "64k": (64, 64),
    "128k": (128, 128),
    "256k": (256, 256),
    "1m": (1024, 1024),
    "mix": (64, 1024),
}
FULL_FRACTION = 0.7
TARGET, OVERWRITE_TARGET = 1.3, 3.0
TIMEOUT_S = 120.0


class Load:
    """Writes objects to one drive, as the coordinators of a cluster would."""

    def __init__(self, process: DriveProcess, objects: str, connections: int) -> None:
        self._process = process
        self._sizes = OBJECTS[objects]
        self._connections = connections
        self._rng = random.Random(1)
        self._data = memoryview(os.urandom(MIB))
        self._epochs: list[bytes] = []  # by key number
        self._in_flight: set[int] = set()
        self._epoch_numbers = itertools.count(1)
        self.shard_bytes = 0
        self.refused = 0

    async def ask(self, op: drive_ops.DriveOp) -> drive_ops.Reply:
        async with asyncio.timeout(TIMEOUT_S):
            return drive_ops.decode_reply(await self._process.submit(DRIVE + drive_ops.encode(op)))

    async def check_health_forever(self) -> None:
        while True:
            await self.ask(drive_ops.HealthCheck())
            await asyncio.sleep(DRIVE_STATE_CHECK_S)

    async def write_until(self, is_done: Callable[[], bool], *, overwrite: bool = False) -> None:
        async def connection() -> None:
            while not is_done():
                if not overwrite:
                    self._epochs.append(ep.ZERO)
                    await self._put(len(self._epochs) - 1)
                elif (number := self._rng.randrange(len(self._epochs))) not in self._in_flight:
                    await self._put(number)

        await asyncio.gather(*(connection() for _ in range(self._connections)))

    async def _put(self, number: int) -> None:
        rng, base = self._rng, self._epochs[number]
        size = rng.randint(self._sizes[0] * KIB, self._sizes[1] * KIB)
        shard = self._data[: size // DATA_SHARDS + FRAME_BYTES]
        epoch = ep.make_epoch(next(self._epoch_numbers), rng.randbytes(16))
        record = rec.Record(
            epoch=epoch,
            base=base,
            kind=rec.RecordKind.OBJECT,
            mtime_ns=time.time_ns(),
            k=DATA_SHARDS,
            n=2 * DATA_SHARDS,
            size=size,
            etag=rng.randbytes(16).hex(),
            inline=True,
            parts=(rec.Part(1, size, rng.randbytes(16), MIB),),
            headers={"content-type": "application/octet-stream"},
            checksums={"CRC64NVME": rng.randbytes(6).hex()},
            owner="root",
        )
        key = rec.catalog_key("benchmark", name_key(number))
        self._in_flight.add(number)
        vote = await self.ask(drive_ops.Commit(key, rec.encode(record), shard))
        if isinstance(vote, drive_ops.Failed) and vote.fault == drive_ops.DriveFault.NO_SPACE:
            self.refused += 1
            await asyncio.sleep(0.1)
        elif isinstance(vote, drive_ops.CommitVote) and vote.accepted:
            self._epochs[number] = epoch
            self.shard_bytes += len(shard)
            await self.ask(drive_ops.MarkCommitted(key, epoch))
        else:
            raise RuntimeError(f"the drive refused a commit: {vote}")
        self._in_flight.remove(number)


def stop_and_wait(process: DriveProcess) -> None:
    if process.pid is None:
        return
    exited = open_pidfd(process.pid)
    process.stop()
    select.select([exited], [], [], TIMEOUT_S)
    os.close(exited)


async def measure(drive: LoopDrive, objects: str, options: argparse.Namespace) -> str:
    arena = Arena(MIB)
    process = DriveProcess(str(drive.mount_point), arena, DriveProcessOptions())
    process.start()
    load = Load(process, objects, options.connections)
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(arena.close)
        cleanup.callback(stop_and_wait, process)
        await load.ask(drive_ops.FormatWrite(json.dumps({"drive_id": DRIVE.hex()}).encode()))
        await load.ask(drive_ops.StoreWatermarks(pass_rollback_check=True))
        if not options.blobs:
            await load.ask(drive_ops.EnableSegments())
        cleanup.callback(asyncio.create_task(load.check_health_forever()).cancel)
        wanted = options.stored_mib * MIB
        if options.overwrite:
            usage = os.statvfs(drive.mount_point)
            full_bytes = FULL_FRACTION * usage.f_blocks * usage.f_frsize
            await load.write_until(lambda: drive.read_used_bytes() >= full_bytes)
            wanted = load.shard_bytes
            # The first round of overwrites fills the free space and reaches the steady state.
            await load.write_until(lambda: load.shard_bytes >= 2 * wanted, overwrite=True)
        drive.sync()
        before, first, began = drive.read_counters(), load.shard_bytes, time.monotonic()
        await load.write_until(
            lambda: load.shard_bytes - first >= wanted, overwrite=options.overwrite
        )
        took_s = time.monotonic() - began
        memory = pss_bytes([process.pid or 0])
    drive.sync()  # after the process has closed the catalog, so that its memtables count
    shard_bytes = load.shard_bytes - first
    ratio = drive.read_counters().since(before).written_bytes / shard_bytes
    target = OVERWRITE_TARGET if options.overwrite else TARGET
    verdict = "met" if ratio <= target and not load.refused else "MISSED"
    return (
        f"{objects:>5}: {ratio:.2f} bytes written per shard byte (target {target}: {verdict}); "
        f"{shard_bytes / MIB:.0f} MiB at {shard_bytes / MIB / took_s:.0f} MiB/s, "
        f"{load.refused} refused, {memory / MIB:.0f} MiB of memory"
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--objects", choices=OBJECTS, action="append", help="default: all sizes")
    parser.add_argument("--stored-mib", type=int, default=200)
    parser.add_argument("--overwrite", action="store_true", help="overwrite a 70 %% full drive")
    parser.add_argument("--drive-gib", type=int, help="default: 8, or 1 with --overwrite")
    parser.add_argument("--connections", type=int, default=32)
    parser.add_argument("--file-system", choices=("ext4", "xfs"), default="ext4")
    parser.add_argument("--blobs", action="store_true", help="keep catalog format 1, to compare")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the mount is removed
    if (missing := find_missing_facility(throttle=False)) is not None:
        sys.exit(missing)
    size_bytes = (options.drive_gib or (1 if options.overwrite else 8)) * GIB
    for objects in options.objects or OBJECTS:
        with (
            tempfile.TemporaryDirectory() as folder,
            create_loop_drives(
                Path(folder), [Path(folder, "drive")], options.file_system, size_bytes
            ) as drives,
        ):
            print(asyncio.run(measure(drives[0], objects, options)), flush=True)


if __name__ == "__main__":
    main()
