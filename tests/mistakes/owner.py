"""An owner who knows only what Holdfast prints, and the four properties that hold whatever the owner does.

1. Holdfast destroys no last copy (`_inspect_disks`).
2. `holdfast recover` returns every object that has enough shards (tests.mistakes.recovery).
3. The printed remedies lead back to a working store (`follow_remedies`).
4. If no action is needed, every acknowledged object reads back (`read_problems`).
"""

import contextlib
import json
import random
import re

from .hardware import Workshop
from .ledger import Ledger
from .recovery import Recovery
from .remedies import list_steps

REACTION_S = 7  # in which a node reviews its drives and applies lifecycle rules
REMEDIES_S = 240


class CarelessOwner:
    def __init__(self, shop: Workshop, seed, folder):
        self.shop, self.rng, self._folder = shop, random.Random(seed), folder
        self._began = shop.now()
        self.disks = list(shop.mounted.values())  # also those on the shelf
        self.right = {}  # the disks that held data when the store was last healthy, by bay
        self.snapshots = []  # each has a copy of those disks, and what they served
        self.crowded = []  # the disks without free inodes
        self.recoveries = []
        self.ledger = Ledger(shop, self.rng)

    def live_through(self, mistakes):
        """Returns the recoveries, which the caller must check."""
        self.follow_remedies()
        for mistake in mistakes:
            self.note(f"---- {mistake.__name__}")
            mistake(self)
            self.work()
            self.follow_remedies()
        self.shop.switch_off(self.shop.nodes)
        self._inspect_disks()
        self._plan_recovery(self.intact)
        self._plan_recovery(list(self.right.values()), is_current=True)
        return self.recoveries

    def note(self, text):
        print(f"{self.shop.now() - self._began:6.1f} {text}")

    # ---- disks and power ----
    @property
    def intact(self):
        return [disk for disk in self.disks if not disk.failed]

    @property
    def shelf(self):
        return [disk for disk in self.intact if disk not in self.shop.mounted.values()]

    def buy_disk(self, copy_of=None):
        self.disks.append(self.shop.buy_disk(copy_of))
        return self.disks[-1]

    def mount(self, bay, disk):
        self.note(f"{bay.path} gets " + (f"disk {self.disks.index(disk)}" if disk else "no disk"))
        for other in [b for b, each in self.shop.mounted.items() if each is disk]:
            self.shop.mount(other, None)
        self.shop.mount(bay, disk)

    def mount_in_new_bay(self, node, disk):
        self.mount(bay := self.shop.add_bay(node), disk)
        return bay

    @contextlib.contextmanager
    def switched_off(self, *, cuts_power=False):
        self.note("power cut" if cuts_power else "switched off")
        self.shop.switch_off(self.shop.nodes, cuts_power=cuts_power)
        self._inspect_disks()
        yield
        self.shop.switch_on(self.shop.nodes)

    def swap(self, bay, disk):
        """The other nodes of a cluster may keep running."""
        if self.shop.nodes[1:] and self.rng.random() < 0.5:
            self.shop.switch_off([bay.node])
            self.mount(bay, disk)
            self.shop.switch_on([bay.node])
        else:
            with self.switched_off():
                self.mount(bay, disk)

    def _inspect_disks(self):
        destroyed = self.ledger.list_destroyed(self.intact)
        assert not destroyed, f"too few shards are left of {destroyed}"
        self._plan_recovery(self.rng.sample(self.intact, self.rng.randint(1, len(self.intact))))

    def _plan_recovery(self, disks, *, is_current=False):
        folder = self._folder / f"recovery{len(self.recoveries)}"
        self.note(f"{folder.name} has the disks {[*map(self.disks.index, disks)]}")
        is_partial = not is_current and len(disks) < len(self.intact)
        self.recoveries.append(
            Recovery(folder, disks, self.ledger, is_current=is_current, is_partial=is_partial)
        )

    # ---- commands and status ----
    def run(self, *words):
        """Runs a command, which may be refused. Returns whether it succeeded."""
        asks = words[0] == "layout" or words[1] in ("add", "remove")
        done = self.shop.holdfast(*words, *["--yes"] * asks)
        self.note(f"$ holdfast {' '.join(words)}\n{done.stdout}{done.stderr}".rstrip())
        return done.returncode == 0

    def read_status(self):
        return json.loads(self.shop.holdfast("status", "--json").stdout or "null")

    def read_problems(self):
        """Returns the lines of `status --check`, or nothing if it says that no action is needed."""
        if refusal := self.shop.read_refusal():
            return [refusal]
        done = self.shop.holdfast("status", "--check")
        if done.returncode == 0 and (wrong := self.ledger.find_wrong_read()):
            done = self.shop.holdfast("status", "--check")  # something may have failed in between
            assert done.returncode, f"{done.stdout}but {wrong}"
        return (done.stdout + done.stderr).splitlines() if done.returncode else []

    def work(self):
        """Goes on as if nothing had happened."""
        self.shop.sleep(REACTION_S)
        self.read_problems()
        self.note("wrote" if self.ledger.write() else "a write was refused")

    # ---- remedies ----
    def follow_remedies(self):
        end, seen, tried = self.shop.now() + REMEDIES_S, [], set()
        while (problems := self.read_problems()) or not self._is_healthy():
            assert self.shop.now() < end, (
                f"the remedies lead nowhere: {problems or self.read_status()}"
            )
            for line in problems:
                if line not in seen:
                    self.note(f"status: {line}")
            # The owner looks twice, because some problems end by themselves.
            if problems and seen and self._take_one_step(problems, tried):
                self.shop.sleep(REACTION_S)
                problems = []
            seen = problems
            self.shop.sleep(2)
        assert self.ledger.write(), "a healthy store refused a write"
        status = self.read_status()
        used = {d["path"] for node in status["nodes"] for d in node["drives"] if d["sets"]}
        self.right = {bay: disk for bay, disk in self.shop.mounted.items() if bay.path in used}
        self.k = status["sets"][0]["k"]
        self.parity = min(each["read_tolerance"] for each in status["sets"])
        self.note(f"healthy with {self.k}+{self.parity}")

    def _is_healthy(self):
        status = self.read_status()
        is_settled = status and status["write_ready"] and not status["layout"]["pending"]
        return is_settled and self.shop.holdfast("heal", "--scan").returncode == 0

    def _take_one_step(self, problems, tried):
        bays = list(self.right | self.shop.mounted)
        for line in problems:
            named = [bay for bay in bays if re.search(rf"{re.escape(bay.path)}\b", line)]
            for step in list_steps(line):
                if isinstance(step, str):
                    if any(map(getattr(self, step), named or bays)):
                        tried.clear()
                        return True
                elif step not in tried:
                    tried.add(step)
                    if self._choose(step) if step[1] == "choose" else self.run(*step):
                        return True
        return False

    def _choose(self, words):
        """There is a command for each copy, and the owner knows which one is right."""
        bay = next(bay for bay in self.shop.mounted if bay.path == words[2])
        if self.shop.mounted[bay] is not self.right.get(bay):
            return False
        with self.switched_off():
            if self.shop.has_real_folders:
                assert self.run(*words)
            else:  # removing the other copy is also a choice
                for other in [each for each in self.shop.mounted if each.path in words[3:]]:
                    self.mount(other, self.right.get(other) or self.buy_disk())
        return True

    # Each step by hand returns whether there was something to do.
    def put_back(self, bay):
        disk = self.right.get(bay)
        if disk is None or disk.failed or self.shop.mounted.get(bay) is disk:
            return False
        self.swap(bay, disk)
        return True

    def put_any_back(self, _bay):
        return any(map(self.put_back, self.right))

    def check_disk(self, bay):
        if (disk := self.shop.mounted.get(bay)) is None:
            return self.put_back(bay)
        if disk.failed:
            self.swap(bay, self.buy_disk())
        return disk.failed

    def shelve_contents(self, bay):
        if self.shop.mounted.get(bay) is self.right.get(bay):
            return False
        self.swap(bay, self.buy_disk())
        return True

    def delete_unverified_folders(self, bay):
        """A copy of the disk stands for the saved objects, and `recover` must find them there."""
        disk = self.shop.mounted[bay]
        with self.switched_off():
            self._plan_recovery([self.buy_disk(disk)])
            disk.delete_folder("unverified")
        return True

    def add_new_drive(self, bay):
        new = self.mount_in_new_bay(bay.node, self.buy_disk())
        return self.run("drive", "add", self.shop.name_bay(new))

    def delete_other_files(self, bay):
        if (disk := self.shop.mounted.get(bay)) not in self.crowded:
            return False
        self.note(f"{bay.path} has inodes again")
        self.crowded.remove(disk)
        disk.free_inodes()
        return True

    def correct_clock(self, _bay=None):
        if not self.shop.clock_offset_s:
            return False
        with self.switched_off():
            self.shop.clock_offset_s = 0
        return True
