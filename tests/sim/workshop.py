"""Implements tests.mistakes.hardware in the simulation.

The owner and the real command line block, so they run in a thread. That thread and the event loop take turns, which
keeps a run deterministic.
"""

import asyncio
import contextlib
import copy
import errno
import os
import queue
import random
import threading
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

import rocksdict

from node.cli.client import RequestFailed
from tests.cluster.dev_cluster import run_cli
from tests.mistakes.hardware import LIFECYCLE_DAY_S, Bay
from tests.sim.filesystem import Directory, SimDisk
from tests.sim.world import ROOT, ROOT_SECRET

CONSOLE_PORT = 9001


def _walk(directory, prefix=""):
    for name, entry in directory.names.items():
        yield prefix + name, entry
        if isinstance(entry, Directory) and entry.rows is None:
            yield from _walk(entry, f"{prefix}{name}/")


def _fail(_operation, path):
    raise OSError(errno.EIO, os.strerror(errno.EIO), path)


def _export_catalog(log, folder):
    options = rocksdict.Options(raw_mode=True)
    options.create_missing_column_families(True)
    database = rocksdict.Rdict(str(folder), options, {"shards": options})
    assert not log.shards, "only earlier releases use that column family"
    for name, value in log.rows.items():
        database[name] = value
    database.close()


class LooseDisk:
    def __init__(self, files: SimDisk):
        self.files, self.failed = files, False

    def read_files(self):
        for path, entry in _walk(self.files.root):
            if not isinstance(entry, Directory):
                yield path, bytes(entry.data)
            elif entry.rows is not None:
                yield path, b"".join(entry.rows.rows.values())

    def export(self, folder):
        folder.mkdir(parents=True)
        for path, entry in _walk(self.files.root):
            if not isinstance(entry, Directory):
                (folder / path).write_bytes(entry.data)
            elif entry.rows is not None:
                _export_catalog(entry.rows, folder / path)
            elif entry.names:
                (folder / path).mkdir()

    def delete_folder(self, name):
        del self.files.root.names[name]

    def fail(self):
        self.files.before, self.failed = _fail, True

    def use_up_inodes(self):
        self.files.use_up_inodes()

    def free_inodes(self):
        self.files.inodes = 0


class SimWorkshop:
    has_real_folders = False

    def __init__(self, world):
        self.world, self.clock_offset_s = world, 0
        self.nodes = range(1, len(world.boxes) + 1)
        self.mounted = {
            Bay(node, drive.path): LooseDisk(drive.disk)
            for node in self.nodes
            for drive in world.boxes[node].drives
        }
        self.listed = list(self.mounted)
        self._calls, self._results = queue.SimpleQueue(), queue.SimpleQueue()
        settings, self._true_wall_s = world.settings, world.true_wall_s
        world.settings = lambda box: replace(settings(box), lifecycle_day_s=LIFECYCLE_DAY_S)
        world.true_wall_s = lambda: self._true_wall_s() + self.clock_offset_s

    async def run(self, work):
        """Starts the cluster, and calls `work` with this workshop."""

        def run_work():
            try:
                work(self)
                self._calls.put(None)
            except BaseException as error:
                self._calls.put(error)

        await self.world.start()
        clock = SimpleNamespace(sleep=self.sleep, monotonic=self.now, time=self.now)
        with (
            mock.patch("node.cli.gc"),
            mock.patch("node.cli.heal.time", clock),
            mock.patch("node.cli.client.send_signed_request", self._send_for_command),
            mock.patch("node.cli.client._send_request", side_effect=AssertionError),
        ):
            threading.Thread(target=run_work, daemon=True).start()
            while call := self._calls.get(timeout=1800):
                if isinstance(call, BaseException):
                    raise call
                result = call()
                self._results.put(await result if asyncio.iscoroutine(result) else result)

    def _in_loop(self, function, *arguments, **options):
        self._calls.put(lambda: function(*arguments, **options))
        return self._results.get()

    def now(self):
        return self._in_loop(self._true_wall_s)

    def sleep(self, seconds):
        self._in_loop(asyncio.sleep, seconds)

    def buy_disk(self, copy_of=None):
        files = SimDisk("", random.Random(self.world.rng.random()), self.world.room.files.numbers)
        if copy_of:
            files.root = copy.deepcopy(copy_of.files.root)
            for entry in (files.root, *dict(_walk(files.root)).values()):
                entry.number = next(files.numbers)
        return LooseDisk(files)

    def add_bay(self, node):
        return Bay(node, self.world.add_drive(node))

    def name_bay(self, bay):
        return self.world.boxes[bay.node].name + bay.path

    def mount(self, bay, disk):
        if disk:
            self.mounted[bay] = disk
        else:  # the simulation has no system disk below its mount points
            del self.mounted[bay]
            disk = self.buy_disk()
            disk.fail()
        room, disk.files.path = self.world.room, bay.path
        room.drives[bay.path].disk = room.files.disks[bay.path] = disk.files

    def switch_on(self, nodes):
        world = self.world
        for refusal in self._list_refusals(nodes):
            world.anomalies.remove(refusal)
        for node in nodes:
            world.boxes[node].wall_offset_s = self.clock_offset_s
            self._in_loop(world.power_on, node)
        self.sleep(4)

    def switch_off(self, nodes, *, cuts_power=False):
        if not cuts_power:
            self.sleep(1)  # decision 0026: the last half second has no watermark
            for node in nodes:
                self._in_loop(self.world.kill, node, None)
            self.sleep(1)
        self._in_loop(self._cut_power, nodes)

    def _cut_power(self, nodes):
        for node in nodes:
            if self.world.boxes[node].powered:
                self.world.power_off(node)

    @contextlib.contextmanager
    def crash_after(self, seconds):
        self._in_loop(self.world.proc.after, seconds, self._cut_power, self.nodes)
        yield
        self.sleep(seconds)

    def read_refusal(self):
        return "\n".join(self._list_refusals(self.nodes))

    def _list_refusals(self, nodes):
        names = (self.world.boxes[node].name for node in nodes)
        starts = tuple(f"{name}: the node cannot run: DuplicateNodeError" for name in names)
        return [each for each in self.world.anomalies if each.startswith(starts)]

    def holdfast(self, *words):
        settings = {
            "HOLDFAST_ROOT_USER": ROOT,
            "HOLDFAST_ROOT_PASSWORD": ROOT_SECRET,
            "HOLDFAST_ENDPOINT": "http://node1.invalid:9000",
        }
        return run_cli(settings, *words)

    def _send_for_command(self, _config, _endpoint, method, path, query, body, kind):
        response = self.send(method, path, query, {"content-type": kind}, body, port=CONSOLE_PORT)
        if not response.status:
            raise RequestFailed(response.error)
        return response.status, response.body

    def send(self, method, path, query=(), headers=None, body=b"", **options):
        options |= {"query": query, "headers": headers, "body": body}
        return self._in_loop(self.world.client.request, 1, method, path, **options)
