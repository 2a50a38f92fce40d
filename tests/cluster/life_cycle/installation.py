"""The machines of a small installation, set up as the manual describes."""

import contextlib
import itertools
import json
import os
import signal
from typing import NamedTuple

from chaos.environments import list_process_tree
from tests.cluster.dev_cluster import run_cli, wait_for_console
from tests.servers.holdfast import USER
from tests.servers.process import Servers, aws_client, free_port, request, stop

from .disk import Disk


class Layout(NamedTuple):
    nodes: int
    drives: int
    k: int
    m: int
    write_quorum: int


class Installation(Servers):
    def set_up(self, layout: Layout, rng, **settings):
        self.build(layout, rng, **settings)
        self.start_nodes(self.nodes, "ready/write")

    def build(self, layout: Layout, rng, **settings):
        self.layout, self.settings = layout, settings
        self.password = f"password-{rng.getrandbits(64)}"
        self.secret = f"{rng.getrandbits(256):064x}"
        self.nodes = range(layout.nodes)
        self.ports = [free_port(3) for _ in self.nodes]
        self.processes, self.clients, self._bays = {}, {}, itertools.count(1)
        places = itertools.product(self.nodes, range(layout.drives))
        self.disks = [self.mount_new_disk(node, rng.randint(80, 120)) for node, _ in places]
        self.added = []  # disks that no command line or volume list names

    def mount_new_disk(self, node, mib):
        disk = Disk(self.dir / f"node{node}/disk{next(self._bays)}", mib)
        self.callback(disk.unmount)
        return disk

    def node_of(self, disk):
        return int(disk.path.parent.name.removeprefix("node"))

    def name_of(self, disk):
        return f"{self._peer(self.node_of(disk))}{disk.path}" if self.nodes[1:] else disk.drive

    def url(self, node):
        return f"http://127.0.0.1:{self.ports[node]}"

    @property
    def target(self):
        return self.url(0).replace("://", f"://{USER}:{self.password}@")

    def _peer(self, node):
        return f"127.0.0.1:{self.ports[node] + 2}"

    def _root_settings(self):
        return {"HOLDFAST_ROOT_USER": USER, "HOLDFAST_ROOT_PASSWORD": self.password}

    def launch(self, node):
        settings = self._root_settings() | {
            "HOLDFAST_S3_LISTEN": f"127.0.0.1:{self.ports[node]}",
            "HOLDFAST_CONSOLE_LISTEN": f"127.0.0.1:{self.ports[node] + 1}",
            "HOLDFAST_WORKERS": 1,
        }
        folders = []
        if self.layout.nodes == 1:
            folders = [disk.path for disk in self.disks]
        else:
            settings |= {
                "HOLDFAST_VOLUMES": " ".join(map(self.name_of, self.disks)),
                "HOLDFAST_NODE": self._peer(node),
                "HOLDFAST_PEER_LISTEN": self._peer(node),
                "HOLDFAST_CLUSTER_SECRET": self.secret,
            }
        self.processes[node] = self.start_node(f"node{node}", *folders, **settings, **self.settings)

    def start_nodes(self, nodes, state="ready"):
        for node in nodes:
            self.launch(node)
        self.wait_for(state)

    def wait_for(self, state):
        for node in self.nodes:
            url = f"{self.url(node)}/health/{state}"
            process = self.processes[node]
            self.wait(f"node{node}", process, lambda url=url: request("GET", url).status == 200)

    def stop_nodes(self, nodes):
        for node in nodes:
            stop(self.processes[node])

    def cut_power(self, nodes):
        disks = [
            disk for disk in self.disks + self.added if disk.works and self.node_of(disk) in nodes
        ]
        for disk in disks:
            disk.cut_power()
        for node in nodes:
            # A drive process that outlived the node would close its catalog on the disk that is mounted next.
            for pid in list_process_tree(self.processes[node].pid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self.processes[node].wait(60)
        for disk in disks:
            disk.restore_power()

    def client(self, service="s3", keys=None, node=0):
        arguments = service, self.url(node), keys or (USER, self.password)
        if arguments not in self.clients:
            self.clients[arguments] = aws_client(*arguments)
        return self.clients[arguments]

    def holdfast(self, *words):
        wait_for_console(f"http://127.0.0.1:{self.ports[0] + 1}")
        settings = self._root_settings() | {"HOLDFAST_ENDPOINT": self.url(0), "COLUMNS": "200"}
        with contextlib.chdir(self.dir):
            return run_cli(settings, *map(str, words))

    def command(self, *words):
        done = self.holdfast(*words)
        assert done.returncode == 0, f"{words}\n{done.stdout}{done.stderr}"
        return done.stdout

    def status(self):
        done = self.holdfast("status", "--json")
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def warnings(self):
        logs = (self.log(f"node{node}").splitlines() for node in self.nodes)
        return "\n".join(
            line for log in logs for line in [line for line in log if '"info"' not in line][-20:]
        )
