"""An in-process cluster whose pools have different widths and codes and may share nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

from erasure.geometry import Geometry
from node.cluster.drives.layout_sets import find_node_starts
from node.cluster.state.topology import DriveSlot, ErasureSet
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.memory_drive import MemoryDisk


class MixedPools(InProcessCluster):
    """Each of `codes`, such as "4+2", is a pool of one set on as many of the four nodes as divide its width."""

    def __init__(self, *, codes: Sequence[str], has_layout: bool = True, **options: Any) -> None:
        used = Counter[int]()
        self._shapes: list[tuple[Geometry, list[tuple[int, int]]]] = []
        for code in codes:
            k, parity = map(int, code.split("+"))
            n = k + parity
            nodes = next(count for count in (4, 3, 2, 1) if not n % count)
            places = [(at, used[at] + drive) for at in range(nodes) for drive in range(n // nodes)]
            used.update(at for at, _ in places)
            self._shapes.append((Geometry(k=k, n=n), places))
        super().__init__(drives=used[0], has_layout=has_layout, **options)
        self.weights = (1, *(0 for _ in codes[1:]))

    def list_disks(self, pool: int) -> list[MemoryDisk]:
        """Returns a pool's disks by slot."""
        return [self.disks[self.names[at]][drive] for at, drive in self._shapes[pool][1]]

    def list_sets(self) -> list[ErasureSet]:
        return list(map(self._build_set, range(len(self._shapes))))

    def _build_set(self, pool: int) -> ErasureSet:
        (code, places), disks = self._shapes[pool], self.list_disks(pool)
        slots = tuple(
            DriveSlot(
                node=self.names[at],
                drive=drive,
                drive_id=disk.drive_id,
                slot_id=disk.drive_id,
                path=f"/disk{drive + 1}",
                is_vacant=disk.drive_id in self.vacant,
            )
            for (at, drive), disk in zip(places, disks, strict=True)
        )
        return ErasureSet(
            index=pool,
            pool=pool,
            slots=slots,
            starts=find_node_starts([slot.node for slot in slots]),
            geometry=code,
            system_geometry=Geometry(k=code.n - code.n // 2, n=code.n),
            view=sum(disk.replaced for disk in disks),
        )
