"""An in-process cluster whose sets share drives, in any order and number per node."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from erasure.frame import ShardHeader
from erasure.geometry import Geometry
from erasure.shard_map import decode_shard_map
from node.base.protocol import record as records
from node.cluster.drives.layout_sets import find_node_starts
from node.cluster.state.topology import DriveSlot, ErasureSet
from node.storage_engine.errors import DriveError
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.memory_drive import MemoryDisk, check_frames
from tests.unit.services.rebalance.rebalancing import move


class OverlappingSets(InProcessCluster):
    """Each of `sets` lists its drives, such as "1a 2a 1b": a node's number and a letter. A disk is one slot."""

    def __init__(self, *, sets: Sequence[str], k: int = 2, **options: Any) -> None:
        self._k, self._sets, used = k, [each.split() for each in sets], Counter[int]()
        self.places: dict[tuple[int, str], tuple[int, int]] = {}
        for index, drives in enumerate(self._sets):
            for drive in drives:
                node = int(drive[0])
                self.places[index, drive] = node, used[node]
                used[node] += 1
        super().__init__(drives=max(used.values()), has_layout=True, **options)
        self.weights = (1, *(0 for _ in sets[1:]))
        siblings = defaultdict(dict)
        for index, drive in self.places:
            self.slot(index, drive).siblings = siblings[drive]

    def slot(self, index: int, drive: str) -> MemoryDisk:
        node, number = self.places[index, drive]
        return self.disks[self.names[node - 1]][number]

    def list_disks(self, index: int) -> list[MemoryDisk]:
        return [self.slot(index, drive) for drive in self._sets[index]]

    def list_sets(self) -> list[ErasureSet]:
        return [
            ErasureSet(
                index=index,
                pool=index,
                slots=tuple(self._build_slot(index, drive) for drive in drives),
                starts=find_node_starts(sorted(drive[0] for drive in drives)),
                geometry=Geometry(k=self._k, n=(n := len(drives))),
                system_geometry=Geometry(k=n - n // 2, n=n),
                view=sum(disk.replaced for disk in self.list_disks(index)),
            )
            for index, drives in enumerate(self._sets)
        ]

    def _build_slot(self, index: int, drive: str) -> DriveSlot:
        (node, number), disk = self.places[index, drive], self.slot(index, drive)
        return DriveSlot(
            node=self.names[node - 1],
            drive=number,
            drive_id=disk.drive_id if disk.replaced else drive.encode() * 8,
            slot_id=disk.drive_id,
            path=f"/{drive}",
            is_vacant=disk.drive_id in self.vacant,
        )

    async def move_to(self, index: int) -> None:
        self.set_weights(*(int(each == index) for each in range(len(self._sets))))
        await move(self)

    def count_intact_shards(self, index: int, key: str) -> int:
        """Counts the slots whose files are intact, and are the shard that the key's newest record expects."""
        catalogs = {drive.disk: drive.catalog for node in self.up() for drive in node.drives}
        name, count = records.catalog_key("bucket", key), 0
        view = next(each for each in self.node(1).engine.cluster.views if each.index == index)
        for at, disk in enumerate(self.list_disks(index)):
            with suppress(LookupError, DriveError):
                entry = catalogs[disk].load_key_state(name).entries[-1]
                record = records.decode(entry.payload.record)
                files = {p.data_id: bytes(disk.files[p.data_id]) for p in record.parts if p.size}
                for data_id, data in files.items():
                    check_frames(data, data_id)
                shards = {ShardHeader.decode(data).shard for data in files.values()}
                count += shards == {decode_shard_map(record.rotation, view.stride, view.n)[at]}
        return count
