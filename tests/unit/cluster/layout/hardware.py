"""A layout with the sizes of its drives, whose objects are spread evenly and whose steps end at once."""

import itertools
from collections import Counter

from msgspec.structs import replace

from erasure.key_ranges import POINTS
from node.base.config.volumes import parse_volumes
from node.cluster.drives import layout_edits as edits
from node.cluster.drives.format_file import decode_format, encode_format, new_format, new_pool
from node.cluster.drives.members import LayoutDrive, LayoutNode, MemberState
from node.cluster.drives.set_edits import drop_sets
from node.cluster.layout import steps
from node.cluster.layout.assessment import DriveFacts, SlotFacts

TB = 10**12


class Hardware:
    def __init__(self, nodes, drives, parity, stored_tb=1):
        self.stored = int(stored_tb * TB)
        ids = tuple(n.to_bytes(16) for n in range(nodes * drives))
        names = tuple(f"n{n}:1" for n in range(1, nodes + 1))
        pool = new_pool(nodes=names, drives_per_node=drives, parity=parity, drive_ids=ids)
        cluster = new_format(cluster_id=bytes(16), pool=pool, durability="strict", created="")
        self.layout = edits.derive_layout(
            cluster, parse_volumes(f"n{{1...{nodes}}}:1/d{{1...{drives}}}")
        )
        self.sizes = dict.fromkeys(pool.drive_ids, 8 * TB)
        self.offline = set()
        self._dropped_slots = set()

    def add(self, node, tb=8, site=""):
        if node not in self.layout.nodes:
            self.layout = edits.put_node(self.layout, LayoutNode(id=node, address=node, site=site))
        number, drive_id = (
            edits.find_free_drive_number(self.layout, node),
            f"{len(self.sizes):032x}",
        )
        self.sizes[drive_id] = int(tb * TB)
        drive = LayoutDrive(
            id=drive_id, node=node, number=number, path=f"/d{number + 1}", is_new=True
        )
        self.layout = edits.put_drive(self.layout, drive)
        return drive_id

    def id_of(self, name):
        return next(drive.id for drive in self.layout.drives if str(drive) == name)

    @property
    def sets(self):
        return [(s, [self.layout.drives_by_id[d] for d in s.drives]) for s in self.layout.sets]

    @property
    def shares(self):
        found = Counter()
        for each in self.layout.current_plan:
            found[each.shape] += each.share
        return found

    def measure_facts(self, total):
        slots = {d.id: {} for d in self.layout.drives}
        for each in self.layout.sets:
            size = total * self.layout.shares.get(each.index, 0) // POINTS // each.geometry.k
            for slot in each.slots:
                slots[slot.drive][slot.id] = SlotFacts(stored_bytes=size)
        return {
            d.id: DriveFacts(
                capacity_bytes=self.sizes[d.id],
                stored_bytes=sum(each.stored_bytes for each in slots[d.id].values()),
                reserve_bytes=TB // 100,
                slots=slots[d.id],
            )
            for d in self.layout.drives
            if d.state is not MemberState.LOST and d.id not in self.offline
        }

    @property
    def facts(self):
        return self.measure_facts(self.stored)

    def measure_highest_fill(self, total):
        return max(f.stored_bytes / f.capacity_bytes for f in self.measure_facts(total).values())

    def plan(self, edit, *arguments, **options):
        return edit(self.layout, self.facts, *arguments, **options)

    def change(self, edit, *arguments, **options):
        self.commit(self.plan(edit, *arguments, **options))
        self.finish()

    def commit(self, layout):
        assert self._dropped_slots.isdisjoint(layout.places_by_slot), "a slot id was reused"
        self._dropped_slots |= self.layout.places_by_slot.keys() - layout.places_by_slot.keys()
        self.layout = replace(layout, revision=layout.revision + 1)
        assert self.measure_highest_fill(self.stored) < 1.001

    def take_steps(self, count):
        for _ in range(count):
            self.commit(drop_sets(self.layout, steps.list_unused_sets(self.layout)))
            if not self.layout.plan:
                return
            reason, layout = steps.advance(
                self.layout, self.facts, self.plan(steps.choose_step), lambda _: True
            )
            assert layout is not self.layout, reason
            self.commit(replace(layout, former_ranges=None))

    def finish(self):
        self.take_steps(500)
        voters = tuple(n.id for n in self.layout.members if n.state is MemberState.ACTIVE)
        self.commit(edits.drop_departed_members(replace(self.layout, voters=voters)))
        assert not self.layout.plan and decode_format(encode_format(self.layout)) == self.layout

    def try_all_failures(self):
        """Returns the fields of a ClusterTolerance."""

        def count(units, needed):
            return next(
                max(size - 1, 0)
                for size in itertools.count()
                for failed in itertools.combinations(set(units), size)
                if sum(unit not in failed for unit in units) < needed
            )

        by_set = [
            [
                count([getattr(d, unit) for d in drives if d.state is not MemberState.LOST], needed)
                for needed in (
                    len(drives) - s.parity,
                    max(len(drives) - s.parity, len(drives) // 2 + 1),
                )
                for unit in ("node", "id")
            ]
            for s, drives in self.sets
        ]
        return tuple(map(min, zip(*by_set, strict=True)))
