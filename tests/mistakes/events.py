"""The mistakes. Each begins with a healthy store, and leaves its disks on the shelf for later ones.

The owner never erases a disk or passes --force, and a disk fails only within the parity. So any loss is Holdfast's.
"""

import random

from .ledger import YEAR_S
from .owner import REACTION_S


def _choose_bays(owner, count):
    return owner.rng.sample(list(owner.right), count)


def _choose_some_but_not_all(owner):
    """One current drive must stay, or nothing could know of the latest writes."""
    most = len(owner.right) - 1
    return _choose_bays(owner, most and owner.rng.randint(1, most))


def _take_snapshot(owner):
    with owner.switched_off():
        copies = {bay: owner.shop.buy_disk(disk) for bay, disk in owner.right.items()}
    owner.snapshots.append((copies, dict(owner.ledger.served)))
    owner.follow_remedies()
    return owner.snapshots[-1]


def _choose_earlier_disk(owner):
    """Returns any disk from the shelf, or a restored copy from any snapshot."""
    if owner.shelf and owner.rng.random() < 0.6:
        return owner.rng.choice(owner.shelf)
    copies, _ = owner.rng.choice(owner.snapshots) if owner.snapshots else _take_snapshot(owner)
    return owner.buy_disk(owner.rng.choice(list(copies.values())))


def _add(owner, disk):
    bay = owner.mount_in_new_bay(owner.rng.choice(owner.shop.nodes), disk)
    owner.run("drive", "add", owner.shop.name_bay(bay))
    return bay


def _choose_other_code(owner):
    """Returns a code that needs at most one more drive."""
    if not owner.parity:
        return "1+1"
    return f"{owner.k + 1 if owner.k < 3 else 2}+{owner.parity}"


def pull_the_wrong_drive(owner):
    """One drive fails, and the owner replaces another."""
    if not owner.parity:
        give_up_a_working_drive(owner)
        return
    wrong, broken = _choose_bays(owner, 2)
    owner.note(f"{broken.path} fails")
    owner.right[broken].fail()
    owner.work()
    owner.swap(wrong, owner.buy_disk())


def give_up_a_working_drive(owner):
    """A cable is loose. The owner declares the drive lost, and then finds the cable."""
    (bay,) = _choose_bays(owner, 1)
    owner.mount(bay, None)
    owner.shop.sleep(REACTION_S)
    owner.work()
    owner.run("drive", "remove", owner.shop.name_bay(bay), "--lost", "--weaker")
    owner.work()
    owner.put_back(bay)


def return_an_earlier_drive(owner):
    """It takes the place of a current drive. One of those stays, or nothing could know of the later writes."""
    if len(owner.right) == 1:
        add_an_earlier_drive(owner)
        return
    disk = _choose_earlier_disk(owner)
    owner.swap(*_choose_bays(owner, 1), disk)


def add_an_earlier_drive(owner):
    _add(owner, _choose_earlier_disk(owner))


def restore_some_drives(owner):
    """Any number of drives, but not all, return to a snapshot."""
    copies, _ = _take_snapshot(owner)
    with owner.switched_off():
        for bay in _choose_some_but_not_all(owner):
            owner.mount(bay, owner.buy_disk(copies[bay]))


def undo_a_change_with_a_snapshot(owner):
    """The store grows, returns to the snapshot from before and works on. Then it gets the added drive again."""
    with owner.switched_off():
        copies = {bay: owner.shop.buy_disk(disk) for bay, disk in owner.shop.mounted.items()}
    served, used = dict(owner.ledger.served), list(owner.right)
    owner.follow_remedies()
    added = _add(owner, owner.buy_disk())
    owner.run("layout", "set", _choose_other_code(owner), "--weaker")
    owner.follow_remedies()
    with owner.switched_off():
        for bay, copy in copies.items():
            owner.mount(bay, owner.buy_disk(copy))
    owner.right = {bay: owner.shop.mounted[bay] for bay in used}
    owner.ledger.switch_to(served)
    owner.follow_remedies()
    assert owner.run("drive", "add", owner.shop.name_bay(added))


def clone_a_drive(owner):
    """The clone takes the place of another drive, or is added."""
    original, *others = _choose_bays(owner, min(len(owner.right), owner.rng.randint(1, 2)))
    with owner.switched_off():
        clone = owner.buy_disk(owner.right[original])
        for bay in others:
            owner.mount(bay, clone)
    if not others:
        owner.follow_remedies()
        _add(owner, clone)


def serve_a_clone(owner):
    """The owner tries out copies of some or all drives on the same machine, while the originals are mounted."""
    shop, served = owner.shop, dict(owner.ledger.served)
    if shop.nodes[1:] or not shop.has_real_folders:
        clone_a_drive(owner)
        return
    listed, originals = shop.listed, list(shop.mounted.values())
    with owner.switched_off():
        before = [dict(disk.read_files()) for disk in originals]
        shop.listed = [
            owner.mount_in_new_bay(bay.node, owner.buy_disk(owner.right[bay]))
            for bay in _choose_bays(owner, owner.rng.randint(1, len(owner.right)))
        ]
    owner.work()
    with owner.switched_off():
        for disk, files in zip(originals, before, strict=True):
            changed = {path for path, _ in files.items() ^ set(disk.read_files())}
            assert not changed, f"serving a copy changed disk {owner.disks.index(disk)}: {changed}"
        for bay in shop.listed:
            owner.mount(bay, None)
        shop.listed = listed
    owner.ledger.switch_to(served)


def mix_two_copies(owner):
    """The owner rehearses a restore, goes back to the originals, and later mixes up the two sets of drives."""
    originals, served = dict(owner.shop.mounted), dict(owner.ledger.served)
    with owner.switched_off():
        copies = {bay: owner.buy_disk(disk) for bay, disk in originals.items()}
        for bay, disk in copies.items():
            owner.mount(bay, disk)
    owner.work()
    with owner.switched_off():
        for bay, disk in originals.items():
            owner.mount(bay, disk)
    owner.ledger.switch_to(served)
    owner.follow_remedies()
    with owner.switched_off():
        for bay in _choose_some_but_not_all(owner):
            owner.mount(bay, copies[bay])
    owner.follow_remedies()  # before a write, which the wrong copy may acknowledge


def split_a_mirror(owner):
    """Each half declares the other lost and works on alone. Then both are connected."""
    if owner.shop.nodes[1:] or len(owner.right) != 2 or set(owner.shop.listed) != set(owner.right):
        mix_two_copies(owner)
        return
    halves, served = _choose_bays(owner, 2), dict(owner.ledger.served)
    for present, absent in (halves, halves[::-1]):
        with owner.switched_off():
            for bay in list(owner.shop.mounted):
                owner.mount(bay, None)
            owner.mount(present, owner.right[present])
        owner.ledger.switch_to(served)
        owner.shop.sleep(REACTION_S)
        owner.run("drive", "remove", owner.shop.name_bay(absent), "--lost", "--weaker")
        owner.run("layout", "set", "1+0", "--weaker")
        owner.work()
    owner.swap(absent, owner.right.pop(absent))


def _list_commands(owner):
    """Returns the commands of one procedure."""
    (bay,) = _choose_bays(owner, 1)
    old = owner.shop.name_bay(bay)
    new = owner.shop.name_bay(owner.mount_in_new_bay(bay.node, owner.buy_disk()))
    set_code = "layout", "set", _choose_other_code(owner), "--weaker"
    endings = [
        [("drive", "remove", old)],
        [("drive", "remove", old), ("drive", "add", old)],
        [("drive", "remove", old, "--lost"), ("drive", "accept", old), ("drive", "rebuild", old)],
        [set_code],
        [set_code, ("layout", "cancel", "--weaker")],
    ]
    return [("drive", "add", new), *owner.rng.choice(endings)]


def repeat_commands(owner):
    commands = _list_commands(owner)
    for words in commands + owner.rng.sample(commands, len(commands)):
        owner.run(*words)
        owner.shop.sleep(owner.rng.choice([0, 0, 1, 5]))


def interrupt_a_command(owner):
    """The power fails during a command or the change that it began, and the owner starts from the top."""
    commands = _list_commands(owner)
    *finished, last = commands[: owner.rng.randint(1, len(commands))]
    for words in finished:
        owner.run(*words)
    with owner.shop.crash_after(10 ** owner.rng.uniform(-2, 0.7)):
        owner.run(*last)
    with owner.switched_off(cuts_power=True):
        pass
    owner.work()
    for words in commands:
        owner.run(*words)


def _boot_with_clock(owner, offset_s):
    with owner.switched_off(cuts_power=True):
        owner.shop.clock_offset_s = offset_s
    owner.work()
    owner.work()
    owner.correct_clock()


def boot_in_the_future(owner):
    _boot_with_clock(owner, 10 * YEAR_S)


def boot_in_the_past(owner):
    _boot_with_clock(owner, -10 * YEAR_S)


def run_out_of_inodes(owner):
    """Another program takes all inodes of some drives, and the owner tries a restart."""
    for bay in _choose_bays(owner, owner.rng.randint(1, len(owner.right))):
        owner.note(f"{bay.path} has no inodes")
        owner.crowded.append(owner.right[bay])
        owner.right[bay].use_up_inodes()
    owner.work()
    with owner.switched_off():
        pass


MISTAKES = [
    pull_the_wrong_drive,
    give_up_a_working_drive,
    return_an_earlier_drive,
    add_an_earlier_drive,
    restore_some_drives,
    undo_a_change_with_a_snapshot,
    clone_a_drive,
    serve_a_clone,
    mix_two_copies,
    split_a_mirror,
    repeat_commands,
    interrupt_a_command,
    boot_in_the_future,
    boot_in_the_past,
    run_out_of_inodes,
]
SEEDS_PER_ROUND = 4


def draw_mistakes(layout, seed):
    """The seeds of one round divide all mistakes among them."""
    number, part = divmod(seed, SEEDS_PER_ROUND)
    shuffled = random.Random(f"{layout} {number}").sample(MISTAKES, len(MISTAKES))
    return shuffled[part::SEEDS_PER_ROUND]
