"""Implements tests.mistakes.hardware with real nodes, and ext4 disks that move between mount points."""

import contextlib
import errno
import hashlib
import http.client
import itertools
import shutil
import tempfile
import threading
import time
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import rocksdict

from chaos.lab.linux_helpers import run_command
from iam.signer import encode_pairs, sign_headers
from tests.mistakes.hardware import Bay
from tests.servers.holdfast import USER
from tests.servers.process import PROGRAM, Response, report_missing, request, until

from .disk import Disk
from .installation import Installation


def _read_catalog(folder):
    options, access = rocksdict.Options(raw_mode=True), rocksdict.AccessType.read_only(False)
    return b"".join(rocksdict.Rdict(str(folder), options, access_type=access).values())


class LooseDisk(Disk):
    """It is always mounted on the shelf, where no node looks, and may also be mounted in a bay."""

    def read_files(self):
        for file in self.path.rglob("*"):
            name = str(file.relative_to(self.path))
            if (file / "CURRENT").exists():
                with (
                    tempfile.TemporaryDirectory() as scratch
                ):  # rocksdict writes a file when it opens one
                    yield name, _read_catalog(shutil.copytree(file, f"{scratch}/catalog"))
            elif file.is_file() and not file.with_name("CURRENT").exists():
                yield name, file.read_bytes()

    def export(self, folder):
        folder.mkdir(parents=True, exist_ok=True)
        run_command("cp", "-a", "--sparse=always", f"{self.path}/.", str(folder))

    def delete_folder(self, name):
        shutil.rmtree(self.path / name)

    def use_up_inodes(self):
        (self.path / "other").mkdir()
        try:
            for number in itertools.count():
                (self.path / f"other/{number}").touch()
        except OSError as error:
            assert error.errno == errno.ENOSPC

    def free_inodes(self):
        self.delete_folder("other")


class RealWorkshop(Installation):
    has_real_folders = True

    def __init__(self):
        super().__init__()
        self.mounted, self.clock_offset_s = {}, 0
        self._serials, self._log_starts = itertools.count(), {}

    @property
    def listed(self):
        return self.disks

    @listed.setter
    def listed(self, bays):
        self.disks = bays

    def mount_new_disk(self, node, _mib):
        """Returns the bay, which stands for its disk on the command lines."""
        self.mount(bay := self.add_bay(node), self.buy_disk())
        return bay

    def node_of(self, bay):
        return bay.node

    def name_bay(self, bay):
        return self.name_of(bay) if self.nodes[1:] else bay.path

    now, sleep = staticmethod(time.time), staticmethod(time.sleep)

    def buy_disk(self, copy_of=None):
        disk = LooseDisk(self.dir / f"shelf/{next(self._serials)}", 120)
        self.callback(disk.unmount)
        if copy_of:
            copy_of.export(disk.path)
            run_command("sync", "-f", str(disk.path))
        return disk

    def add_bay(self, node):
        bay = Bay(node, f"{self.dir}/node{node}/disk{next(self._bays)}")
        Path(bay.path).mkdir(parents=True)
        self.callback(self.mount, bay, None)
        return bay

    def mount(self, bay, disk):
        if self.mounted.pop(bay, None):
            run_command("umount", "-l", bay.path)
        if disk:
            run_command("mount", "--bind", str(disk.path), bay.path)
            self.mounted[bay] = disk

    def start_node(self, name, *arguments, **env):
        if not self.clock_offset_s:
            return super().start_node(name, *arguments, **env)
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        env |= {
            "LD_PRELOAD": library or report_missing("libfaketime"),
            "FAKETIME": f"{self.clock_offset_s:+}",
            "FAKETIME_DONT_FAKE_MONOTONIC": 1,
            "FAKETIME_FORCE_MONOTONIC_FIX": 0,
            "NO_FAKE_STAT": 1,
        }
        return self.start(name, [PROGRAM, "serve", *arguments], **env)

    def switch_on(self, nodes):
        for node in nodes:
            self._log_starts[node] = len(self.log(f"node{node}"))
            self.launch(node)
        for node in nodes:
            until(f"node{node}", lambda node=node: self._read_refusal(node) or self._is_live(node))

    def _is_live(self, node):
        return request("GET", f"{self.url(node)}/health/live").status == 200

    def _read_refusal(self, node):
        log = self.log(f"node{node}")[self._log_starts.get(node, 0) :]
        return "" if self.processes[node].poll() is None else log[-2000:]

    def read_refusal(self):
        return "".join(map(self._read_refusal, self.nodes))

    def switch_off(self, nodes, *, cuts_power=False):
        if not cuts_power:
            self.stop_nodes(nodes)
            return
        disks = {bay: d for bay, d in self.mounted.items() if bay.node in nodes and d.works}
        for disk in disks.values():
            disk.cut_power()
        self._kill(nodes)
        for bay, disk in disks.items():
            disk.restore_power()
            self.mount(bay, disk)

    def _kill(self, nodes):
        for node in nodes:
            self.processes[node].kill()
            self.processes[node].wait(60)

    @contextlib.contextmanager
    def crash_after(self, seconds):
        timer = threading.Timer(seconds, self._kill, [self.nodes])
        timer.start()
        try:
            yield
        finally:
            timer.join()

    def _read_clock(self):
        return time.time() + self.clock_offset_s

    def holdfast(self, *words):
        clock = SimpleNamespace(time=self._read_clock)
        with mock.patch("node.cli.client.time", clock):
            return super().holdfast(*words)

    def send(self, method, path, query=(), headers=None, body=b""):
        headers = {"host": f"127.0.0.1:{self.ports[0]}", **(headers or {})}
        signer = USER, self.password, "us-east-1", self._read_clock()
        digest = hashlib.sha256(body).hexdigest()
        headers |= sign_headers(method, path, query, headers, *signer, digest)
        try:
            return request(method, f"{self.url(0)}{path}?{encode_pairs(query)}", body, headers)
        except (OSError, http.client.HTTPException) as error:
            return Response(0, {}, str(error).encode())
