"""Whatever mistakes an owner makes, the four properties of tests.mistakes.owner hold."""

import itertools
import random

import pytest

from tests.mistakes import events
from tests.mistakes.ledger import Ledger
from tests.mistakes.owner import CarelessOwner
from tests.sim.workshop import SimWorkshop
from tests.sim.world import simulate
from tests.small_layouts import Layout

pytestmark = pytest.mark.system

LAYOUTS = [Layout(1, 1), Layout(1, 2), Layout(1, 3), Layout(1, 4), Layout(2, 1), Layout(3, 1)]


def live_through(layout, seed, mistakes, folder):
    recoveries = []

    def live(shop):
        recoveries.extend(CarelessOwner(shop, seed, folder).live_through(mistakes))

    shape = {"nodes": layout.nodes, "drives": layout.drives, "console": True}
    world = simulate(lambda world: SimWorkshop(world).run(live), seed=seed, **shape)
    assert not world.anomalies, world.anomalies
    for recovery in recoveries:
        recovery.check()


@pytest.mark.ci_cases(
    "1x1-undo_a_change_with_a_snapshot", "1x1-boot_in_the_future", "1x1-run_out_of_inodes"
)
@pytest.mark.parametrize(
    ("layout", "mistake"),
    [
        (Layout(1, 1), events.undo_a_change_with_a_snapshot),
        (Layout(1, 1), events.boot_in_the_future),
        (Layout(1, 1), events.boot_in_the_past),
        (Layout(1, 1), events.run_out_of_inodes),
        (Layout(1, 2), events.pull_the_wrong_drive),
        (Layout(1, 2), events.split_a_mirror),
        (Layout(1, 3), events.mix_two_copies),
    ],
    ids=lambda each: getattr(each, "__name__", str(each)),
)
def test_one_mistake(layout, mistake, tmp_path):
    live_through(layout, 0, [mistake], tmp_path)


@pytest.mark.ci_cases("2x1-3")
@pytest.mark.parametrize("seed", range(events.SEEDS_PER_ROUND))
@pytest.mark.parametrize("layout", LAYOUTS, ids=str)
def test_sequence_of_mistakes(layout, seed, tmp_path):
    live_through(layout, seed, events.draw_mistakes(layout, seed), tmp_path)


def test_shard_counter_needs_k_different_intact_shards():
    def count(shop):
        ledger = Ledger(shop, random.Random(0))
        assert ledger.write()
        shop.switch_off(shop.nodes)
        disks, everything = list(shop.mounted.values()), [*ledger.kept, *ledger.locked]
        for pair in itertools.combinations(disks, 2):
            assert ledger.list_destroyed(pair) == []
        for disk in disks:
            assert ledger.list_destroyed([disk, shop.buy_disk(disk)]) == everything
        (file,) = (file for path, file in disks[0].files.files() if path.startswith("shards/"))
        file.data[1000] ^= 1
        assert ledger.list_destroyed(disks[:2]) == ["/plain/key2"]

    simulate(lambda world: SimWorkshop(world).run(count), seed=0, nodes=1, drives=4)
