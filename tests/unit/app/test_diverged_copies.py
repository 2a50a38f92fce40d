"""A start tells outdated, moved, copied and diverged drives apart."""

import contextlib
import random
import re
import shlex
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from node.app.launch.copies import record_choice
from node.app.launch.folders import inspect_folders, read_drive_format
from node.base.errors import ConfigError, HoldfastError
from node.cli.app import app
from node.cluster.drives.divergence import group_into_copies
from node.cluster.drives.format_file import decode_format, encode_format
from node.cluster.drives.layout_sets import Slot
from node.cluster.drives.lineage import NO_LINEAGE, STARTS_KEPT
from node.cluster.state.bootstrap import ClusterBootstrap
from tests.fakes.virtual_time import SeededRng
from tests.unit.app.launching import serve, snapshot
from tests.unit.cluster.state.bootstrap_cluster import (
    BootstrapCluster,
    PowerOff,
    RecordingLog,
    SteppedClock,
)

ME = "node1:9002"


@pytest.fixture(autouse=True)
def _work_in_a_temporary_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


class Start:
    """Runs the launch and the bootstrap on real folders, without drive processes."""

    count = 0

    async def __call__(self, *names):
        """Returns the folders that serve."""
        launch = serve(*names)
        assert not launch.awaited_drives
        self.paths, self.count = list(launch.settings.local_drive_paths), self.count + 1
        self.bootstrap = bootstrap = ClusterBootstrap(
            settings=launch.settings,
            access=self,
            clock=SteppedClock(),
            rng=SeededRng(self.count),
            may_be_taken=None,
            peer_feature_level=None,
            log=RecordingLog(),
            change_layout=self.change,
            set_path_open=lambda path, _: path in self.paths or self.paths.append(path),
            origin=launch.origin,
        )
        await bootstrap.run()
        await bootstrap.recheck_drives()
        return sorted(Path(each.path).name for each in bootstrap.local if each.format)

    async def change(self, edit, _deadline):
        old = self.bootstrap.cluster
        history = (*old.history, (old.revision + 1, str(self.count)))
        self.bootstrap.merge_peer_format(
            replace(edit(old), revision=old.revision + 1, history=history)
        )

    async def read(self, _node, drive, *, deadline):
        found = read_drive_format(self.paths[drive])
        return encode_format(found) if found else b""

    async def write(self, _node, drive, data, *, deadline):
        write(self.paths[drive], decode_format(data))


def write(path, stored):
    Path(path, "format.json").write_bytes(encode_format(stored))


def move(old, new, how="rename"):
    if how == "link":
        Path(new).symlink_to(old)
    else:
        Path(old).rename(new)


@pytest.mark.parametrize("original", ["mounted", "absent", "of an older release"])
async def test_copy_opens_no_original_until_that_is_listed(original):
    start = Start()
    await start("a", "b")
    for name in "ab" if original == "of an older release" else "":
        write(name, replace(read_drive_format(name), lineage=NO_LINEAGE))
    shutil.copytree("a", "copy")
    if original == "absent":
        move("a", "away")
    before = snapshot(Path("b"))
    for _ in range(2):
        assert await start("copy") == ["copy"] and len(start.paths) == 1
        assert "started on a copy" in start.bootstrap.waiting_for[0]
    assert snapshot(Path("b")) == before
    assert await start("copy", "b") == await start("copy") == ["b", "copy"]


@pytest.mark.parametrize("drives", ["a", "ab"])
async def test_copy_stays_a_copy_until_it_is_chosen(drives):
    start = Start()

    async def is_copy(*names):
        await start(*names)
        return start.bootstrap.finder.copies.lineage.is_copy

    def clone(names):
        return [shutil.copytree(name, f"{name}2") for name in names]

    assert not await is_copy(*drives)
    copies = clone(drives)
    assert [await is_copy(*copies), await is_copy(*copies)] == [True, True]
    assert not await is_copy(*drives)
    for name in drives:
        move(name, f"{name}-unmounted")
    assert await is_copy(*copies)
    record_choice(copies[-1], [])
    assert [await is_copy(*copies), await is_copy(copies[0])] == [False, False]
    assert await is_copy(*clone(copies))


@pytest.mark.parametrize("how", ["rename", "link"])
async def test_drive_at_another_path_still_finds_the_others(how):
    start = Start()
    await start("a", "b")
    move("a", "moved", how)
    assert len(await start("moved")) == 2
    assert not start.bootstrap.finder.copies.lineage.is_copy


@pytest.mark.parametrize("is_original_restarted", [False, True])
async def test_owner_chooses_between_clones_and_can_choose_again(is_original_restarted):
    start = Start()
    await start("a")
    shutil.copytree("a", "b")
    await start("b")
    if is_original_restarted:
        await start("a")
    before, waiting = snapshot(Path()), serve("a", "b")
    assert snapshot(Path()) == before
    commands = re.findall(r"`holdfast (.*?)`", waiting.awaited_drives[0])
    assert len(commands) == 2
    for command in map(shlex.split, commands * 2):
        chosen, other = Path(command[2]), Path(command[4])
        before = snapshot(other)
        for _ in range(2):
            assert CliRunner().invoke(app, command).exit_code == 0
        assert not waiting.recheck_drives(inspect_folders(waiting.settings.local_drive_paths))
        assert await start("a", "b") == await start("b", "a") == [chosen.name]
        assert [each.path for each in start.bootstrap.local if each.is_diverged] == [str(other)]
        assert snapshot(other) == before


async def test_stray_drive_of_a_clone_does_not_bring_in_that_clone():
    start = Start()
    await start("a", "b")
    for name in "ab":
        shutil.copytree(name, f"{name}2")
    await start("a2", "b2")
    await start("a", "b")
    move("b", "away")
    move("b2", "b")
    assert "drive choose" in serve("a", "b").awaited_drives[0]


async def test_choice_needs_two_drives_of_one_store():
    start = Start()
    await start("a")
    await start("other")
    for rival, message in (("a", "twice"), ("none", "no readable"), ("other", "different stores")):
        with pytest.raises(ConfigError, match=message):
            record_choice("a", [rival])


async def test_finished_move_is_not_adopted_by_a_quorum_that_never_saw_it():
    world = BootstrapCluster(f"{ME}/disk{{1...3}}")
    await world.form()
    old = [replace(world.format(ME, number), lineage=NO_LINEAGE) for number in range(3)]
    slots = tuple(Slot(id=f"{n:032}", drive=each.drive_id) for n, each in enumerate(old, 1))
    target = replace(old[0].sets[0], index=1, slots=slots)
    moved = replace(old[2], revision=99, placement=2, sealed=1, sets=(target,), ranges=((0, 1),))
    begun = replace(moved, placement=1, former_ranges=old[0].ranges)
    assert len(group_into_copies({"a": old[0], "b": old[1], "c": moved})) == 2
    assert len(group_into_copies({"a": old[0], "b": old[1], "c": begun})) == 1
    assert len(group_into_copies({"a": old[0], "c": moved})) == 1


@pytest.mark.parametrize("seed", range(8))
async def test_only_a_restored_snapshot_makes_drives_diverge(seed):
    """Starts with any drives missing, and cut off at any write, must stay one history."""
    rng = random.Random(seed)
    count = rng.randint(2, 5)
    world = BootstrapCluster(f"{ME}/disk{{1...{count}}}")
    await world.form()

    async def start(missing, writes=None):
        absent = rng.sample(sorted(world.content), missing)
        world.broken, world.writes_left = dict.fromkeys(absent, HoldfastError("absent")), writes
        with contextlib.suppress(PowerOff):
            await world.node(ME)[0].run()
        return [world.format(*place) for place in world.content]

    for _ in range(3 * STARTS_KEPT if seed == 0 else 30):
        formats = await start(rng.randrange(count), rng.randrange(3 * count))
        assert len(group_into_copies(dict(enumerate(formats)))) == 1
    image = dict(world.content)
    first = await start(0)
    world.content = image
    second = await start(0)
    assert len(group_into_copies({"a": first[0], "b": second[1]})) == 2
