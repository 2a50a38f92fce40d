"""The events in an owner's life, and the comparison of `holdfast status` with reality after each step."""

import contextlib
import json
import random
import time
from collections import Counter
from functools import partial

from tests.cluster.growing_nodes import PlainNode
from tests.servers.process import free_port, until

from .contents import Contents, Refused
from .disk import Disk
from .installation import Installation

MIB = 1 << 20


def eventually(check, seconds=60):
    """Repeats a check until it passes, because status follows reality with a delay."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with contextlib.suppress(AssertionError, Refused):
            return check()
        time.sleep(1)
    return check()


def read_tolerance(status):
    return min(each["read_tolerance"] for each in status["sets"])


class Owner(contextlib.ExitStack):
    def install(self, layout, seed):
        self.layout, self.rng = layout, random.Random(seed)
        self._buy_machines()
        self.contents = Contents(self.site, self.rng)

    def _buy_machines(self, **settings):
        self.site = self.enter_context(Installation())
        self.site.set_up(self.layout, self.rng, **settings)

    def live_through(self, events):
        for event in events:
            print(time.strftime("%X"), event)
            getattr(self, event)()
            self.check_everything()
            self.write()
        self.repair()
        self.restart()
        self.check_everything()

    @property
    def working(self):
        return [disk for disk in self.site.disks if disk.works]

    @property
    def missing(self):
        return [disk for disk in self.site.disks if not disk.works]

    @property
    def has_write_quorum(self):
        return len(self.working) >= self.layout.write_quorum

    # ---- checks ----
    def check_everything(self):
        # An upload may wait out the lock of a node that lost power, and status reports that for a further minute.
        eventually(self._check_claims, 90 if self.layout.nodes > 1 else 60)
        for node in self.site.nodes:
            self._check_once_available(partial(self.contents.check, node))
            check_access = partial(eventually, partial(self.contents.check_access, node), 15)
            if self.layout.nodes == 2 and self.missing:
                self._check_once_available(check_access)
            else:
                check_access()

    def _check_once_available(self, check):
        """Repeats a check while it is refused. A wrong result fails at once."""

        def is_available():
            try:
                check()
            except Refused as refusal:
                print(refusal)
                return False
            return True

        # Two nodes wait a minute before they decide a write that a failed drive left in doubt.
        until("all objects and identities to be available", is_available, 90, 1)

    def _put_succeeds(self, key="probe", size=1000):
        try:
            self.contents.put("plain", key, self.rng.randbytes(size))
        except Refused:
            return False
        return True

    def _check_claims(self):
        status = self.site.status()
        assert status["write_ready"] == self._put_succeeds() == self.has_write_quorum, status
        assert (status["capacity"]["free_bytes"] > 0) == self.has_write_quorum, status
        assert read_tolerance(status) == self.layout.m - len(self.missing), status
        assert status["unreadable"] == 0, status
        verdict = self.site.holdfast("status", "--check")
        # A life's outages follow each other within minutes, so a node is rightly reported as unreliable.
        nodes = {node["name"] for node in status["nodes"]}
        due = [each for each in status["problems"] if each["needs_action"]]
        of_outages = [p for p in due if p["subject"] in nodes and "recent errors" in p["summary"]]
        assert (due != of_outages) == bool(self.missing), due
        assert verdict.returncode == bool(due), verdict

    def _wait_until_healthy(self):
        def check():
            nodes = self.site.status()["nodes"]
            assert {drive["state"] for node in nodes for drive in node["drives"]} == {"online"}
            self.site.command("heal", "--scan")

        eventually(check, 120)

    # ---- events ----
    def write(self):
        for _ in range(12):
            try:
                self.contents.write_something()
            except Refused:
                assert not self.has_write_quorum

    def _choose_dispensable_disk(self):
        """Trusts the tolerance in the status, so a claim that is too high loses objects."""
        if self.missing and read_tolerance(self.site.status()) < 1:
            self.repair()
            self.check_everything()
        return self.rng.choice(self.working)

    def fail_drive(self):
        self._fail(self._choose_dispensable_disk())

    def _fail(self, disk):
        print("  failing", disk.path)
        disk.fail()
        # These writes reach the node before it knows of the failure.
        for _ in range(4):
            with contextlib.suppress(Refused):
                self.contents.write_something()

    def boot_without_a_mount(self):
        disk = self._choose_dispensable_disk()
        nodes = [self.site.node_of(disk)]
        self.site.stop_nodes(nodes)
        disk.unmount()
        self.site.start_nodes(nodes)

    def boot_before_the_mounts(self, absent=None):
        node = self.site.node_of(absent) if absent else self.rng.choice(self.site.nodes)
        disks = [disk for disk in self.working if self.site.node_of(disk) == node]
        self.site.stop_nodes([node])
        for disk in disks:
            disk.unmount()
        known = len(self.site.log(f"node{node}"))
        self.site.launch(node)
        if disks:
            name, process = f"node{node}", self.site.processes[node]
            self.site.wait(name, process, lambda: "mount" in self.site.log(name)[known:])
        for disk in disks:
            if disk is not absent:
                disk.mount()
        self.site.wait_for("ready")

    def boot_before_the_mounts_of_which_one_fails(self):
        self.boot_before_the_mounts(self._choose_dispensable_disk())

    def repair(self):
        for disk in self.missing:
            if disk.failed:
                disk.replace()
            else:
                disk.mount()
        self._wait_until_healthy()

    def replace_every_drive(self):
        self.repair()
        for disk in self.site.disks:
            disk.replace()
            until("the drive to be formatted", (disk.drive / "format.json").exists, 60)
            self._wait_until_healthy()

    def swap_mount_points(self):
        self.repair()
        self.site.stop_nodes([0])
        disks = [disk for disk in self.site.disks if self.site.node_of(disk) == 0]
        for disk in disks:
            disk.unmount()
        disks[0].path, disks[-1].path = disks[-1].path, disks[0].path
        for disk in disks:
            disk.mount()
        self.site.start_nodes([0])

    def change_addresses(self):
        self.repair()
        self.site.ports = [free_port(3) for _ in self.site.nodes]
        self.restart()

    # ---- changes of the layout; each event ends with as many drives and nodes as it began with ----
    def _change(self, *words):
        self.site.command(*words, "--yes", "--wait")

    def _read_layout(self):
        return json.loads(self.site.command("layout", "--json"))

    def _list_used_paths(self):
        drives = (drive for node in self._read_layout()["nodes"] for drive in node["drives"])
        return {drive["path"] for drive in drives if drive["sets"]}

    def _add_beside(self, disk, extra_mib=0):
        new = self.site.mount_new_disk(self.site.node_of(disk), disk.mib + extra_mib)
        self.site.added.append(new)
        self.site.command("drive", "add", self.site.name_of(new), "--yes")
        return new

    def _add_one_drive(self):
        """Returns the smallest drive, and a larger one that is added to its node."""
        self.repair()
        old = min(self.working, key=lambda disk: disk.mib)
        return old, self._add_beside(old, 20)

    def _check_use_of_added_drive(self, new):
        is_used = str(new.path) in self._list_used_paths()
        if self.layout.nodes == 1:
            assert is_used == bool(self.layout.m)
        else:
            # The next smallest node becomes the limit, and a drive that adds less than a tenth can stay a spare.
            sizes = sorted(disk.mib for disk in self.site.disks)
            assert is_used or sizes[0] >= 0.9 * sizes[1], sizes

    def _remove(self, old, successor, *options):
        self._change("drive", "remove", self.site.name_of(old), *options)
        self._take_out(old, successor)

    def _take_out(self, old, successor):
        old.unmount()
        self.site.added.remove(successor)
        self.site.disks[self.site.disks.index(old)] = successor

    def exchange_a_drive(self):
        """The power fails while the old drive is being emptied."""
        old, new = self._add_one_drive()
        self.site.command("layout", "--wait")
        self._check_use_of_added_drive(new)
        self.check_everything()
        self.site.command("drive", "remove", self.site.name_of(old), "--yes")
        self.write()
        self.cut_power()
        self.site.command("layout", "--wait")
        self._take_out(old, new)
        self._wait_until_healthy()

    def recover_onto_free_space(self):
        old, new = self._add_one_drive()
        self.site.command("layout", "--wait")
        assert str(old.drive) in self._list_used_paths()
        self._fail(old)
        eventually(self._check_claims_of_one_failure)
        self._remove(old, new, "--lost")
        self._wait_until_healthy()

    def _widen_code(self, *options):
        code = f"{self.layout.k + 1}+{self.layout.m}" if self.layout.m else "1+1"
        self.site.command("layout", "set", code, "--yes", "--weaker", *options)
        assert self._read_layout()["summary"]["codes"] == [code]
        self.write()
        self.contents.check(0)

    def change_the_code(self):
        old, new = self._add_one_drive()
        self._widen_code("--wait")
        code = f"{self.layout.k}+{self.layout.m}"
        self.site.command("layout", "set", code, "--yes", "--weaker")
        self._remove(old, new)
        self._wait_until_healthy()

    def cancel_a_change(self):
        """The pause keeps the change from ending, so that it is cancelled during a step."""
        self.repair()
        used = self._list_used_paths()
        self.site.command("jobs", "pause", "rebalance")
        new = self._add_beside(self.rng.choice(self.working))
        self._widen_code()
        until("the step", lambda: self._read_layout()["move"], step_s=0.5)
        self.write()
        self.site.command("layout", "cancel", "--yes", "--weaker")
        self.site.command("jobs", "resume", "rebalance")
        self.site.command("layout", "--wait")
        assert self._list_used_paths() == used
        self._change("drive", "remove", self.site.name_of(new))
        new.unmount()
        self._wait_until_healthy()

    def add_and_remove_a_node(self):
        self.repair()
        site = self.site
        node = PlainNode(site, f"guest{self.rng.getrandbits(16)}")
        del node.env["HOLDFAST_DRIVE_RESERVE"]
        site.callback(Disk(node.path, 120).unmount)
        node.start("--join", json.loads(site.command("node", "invite", "--json"))["token"])
        until("the node's drive", lambda: str(node.path) in site.command("layout", "--json"))
        site.command("layout", "--wait")
        assert str(node.path) in self._list_used_paths()
        self.write()
        self.check_everything()
        self._change("node", "remove", node.address, "--weaker")
        node.stop()
        self._wait_until_healthy()

    def _check_claims_of_one_failure(self):
        assert read_tolerance(self.site.status()) == self.layout.m - 1

    def outgrow_the_drives(self):
        """Moves to larger drives when the old ones are full."""
        self.repair()
        self.check_everything()
        count, old = 0, list(self.site.disks)
        while self._put_succeeds(f"filler{count}", 4 * MIB):
            count += 1
        successors = [self._add_beside(disk, 80) for disk in old]
        for disk in old:
            self.site.command("drive", "remove", self.site.name_of(disk), "--yes")
        self.site.command("layout", "--wait")
        for disk, successor in zip(old, successors, strict=True):
            self._take_out(disk, successor)
        self.contents.check(0)
        for number in range(count + 1):
            self.contents.delete("plain", f"filler{number}")
        self._wait_until_healthy()

    def _choose_nodes(self):
        return self.rng.sample(self.site.nodes, self.rng.randint(1, self.layout.nodes))

    def restart(self):
        self.site.stop_nodes(self.site.nodes)
        self.site.start_nodes(self.site.nodes)

    def cut_power(self):
        nodes = self._choose_nodes()
        self.site.cut_power(nodes)
        self.site.start_nodes(nodes)

    def change_password(self):
        self.site.password = f"password-{self.rng.getrandbits(64)}"
        self.restart()

    def restore_on_new_machines(self):
        """The old installation, with whatever drives it has left, serves as the copy of the objects."""
        old = self.site
        (old.dir / "passphrase").write_text("a long passphrase\n")
        backup = old.dir / "cluster.backup", "--passphrase-file", old.dir / "passphrase"
        old.command("backup", "create", *backup)
        self._buy_machines(HOLDFAST_REPLICATION_TARGETS=f"backup={old.target}")
        self.site.command("backup", "restore", *backup)
        self.site.command("migrate", "start", "backup", "--objects-only")
        self.site.command("migrate", "verify", "--all", "--content")
        self.site.command("migrate", "finish", "--all")
        old.close()
        self.contents.site = self.site

    def fill_up(self):
        """Fills the unequal drives, revokes a key while they are full, and deletes the filler."""
        self.repair()
        self.check_everything()
        promised = self.site.status()["capacity"]["free_bytes"]
        earlier = set().union(*(disk.shard_files() for disk in self.working))
        count = 0

        def check_claims():
            nonlocal count
            # The space of earlier deletes may return between two attempts.
            while self._put_succeeds(f"filler{count}", MIB):
                count += 1
            assert abs(count * MIB - promised) <= 2 * MIB + promised // 10, (count, promised)
            status = self.site.status()
            assert not status["write_ready"] and status["capacity"]["free_bytes"] < MIB, status
            shards = Counter(name for disk in self.working for name in disk.shard_files() - earlier)
            # The rest are leftovers of the refused uploads.
            _, fewest = shards.most_common(count)[-1]
            assert read_tolerance(status) == fewest - self.layout.k, status
            assert self.site.holdfast("status", "--check").returncode == 1

        eventually(check_claims)
        self.contents.check(0)
        self.contents.revoke_a_key()
        for number in range(count + 1):
            self.contents.delete("plain", f"filler{number}")
        until(
            "the space to return",
            lambda: self.site.status()["capacity"]["free_bytes"] > 0.8 * promised,
            step_s=1,
        )
        self._wait_until_healthy()
