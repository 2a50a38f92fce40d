"""Runs the chart's pods under their real names and ports, each with a network namespace and an ext4 volume."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from chaos.lab.lab import Lab, find_missing_requirement
from node.cli.client import probe_http_status
from node.cluster.drives.format_file import ClusterLayout, decode_format
from tests.compat.chart import NAMESPACE, environment, pods, render
from tests.servers.holdfast import PROGRAM
from tests.servers.process import aws_client, until

SECRETS = {
    n: f"{n}-with-enough-characters" for n in ("root-user", "root-password", "cluster-secret")
}
DOMAIN = f"holdfast-nodes.{NAMESPACE}.svc.cluster.local"
ADDED = 4


class LabPods:
    """Three pods and an added one, numbered from 1."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        self.lab, self.folder, self.processes = lab, folder, {}
        pool = {"name": "pool0", "nodes": 3, "addedNodes": 1, "drives": 1, "size": "1Gi"}
        self.pods = dict(enumerate(pods(render({"pools": [pool]})).items(), 1))
        (folder / "disk1").mkdir()
        for name, value in SECRETS.items():
            (folder / name).write_text(value)
        hosts = "".join(f"{lab.ip(n)} {pod}.{DOMAIN}\n" for n, (pod, _) in self.pods.items())
        for number in self.pods:
            Path("/etc/netns", lab.context.netns_name(number), "hosts").write_text(hosts)

    def _spawn(self, number: int, words: list[str], output) -> subprocess.Popen:
        env = {"PATH": f"{Path(PROGRAM).parent}:{os.environ['PATH']}", "HOME": str(self.folder)}
        for name, value in environment(*self.pods[number]).items():
            env[name] = value.replace("/etc/holdfast/secrets", "/data").replace(
                "/data", str(self.folder)
            )
        mount = f"mount --bind {self.lab.drives.mount_point(number, 1)} {self.folder}/disk1"
        command = ["sh", "-c", f'{mount} && exec "$@"', "-", *words]
        return self.lab.popen(number, command, env=env, stdout=output, stderr=subprocess.STDOUT)

    def start(self, *numbers: int) -> None:
        for number in numbers:
            _, container = self.pods[number]
            with (self.folder / f"{number}.log").open("ab") as log:
                self.processes[number] = self._spawn(
                    number, container["command"] + container["args"], log
                )
        urls = [f"http://{self.lab.ip(number)}:9000" for number in numbers]
        until(
            "ready pods",
            lambda: {probe_http_status(u, "/health/ready/write") for u in urls} == {200},
        )

    def run(self, number: int, *words: str) -> int:
        return self._spawn(number, list(words), None).wait(200)

    def delete(self, number: int) -> int:
        """Returns the exit code of the preStop hook."""
        code = self.run(number, *self.pods[number][1]["lifecycle"]["preStop"]["exec"]["command"])
        self.processes[number].terminate()
        self.processes.pop(number).wait(60)
        return code

    def read_format(self, number: int) -> ClusterLayout:
        return decode_format((self.lab.drives.mount_point(number, 1) / "format.json").read_bytes())

    def wait_for_data(self) -> None:
        drive = self.lab.drives.mount_point(ADDED, 1)
        until("its shards", lambda: any(drive.glob("slots/*/shards/*/*")))
        assert self.run(1, "holdfast", "layout", "--wait") == 0
        until("healthy objects", lambda: self.run(1, "holdfast", "heal", "--census") == 0)

    def client(self, number: int):
        keys = SECRETS["root-user"], SECRETS["root-password"]
        return aws_client("s3", f"http://{self.lab.ip(number)}:9000", keys)


@pytest.fixture
def world(tmp_path: Path):
    if reason := find_missing_requirement():
        pytest.skip(reason)
    with (
        Lab(nodes=4, drives=1, drive_mb=1024, name=f"chart{os.getpid()}") as lab,
        lab.enter_netns("client"),
    ):
        yield LabPods(lab, tmp_path)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("event", ["removal", pytest.param("lost volume", marks=pytest.mark.full)])
def test_added_pod_gets_data(world: LabPods, event: str) -> None:
    world.start(1, 2, 3)
    s3, bodies = world.client(1), {f"key{n}": os.urandom(1 << 20) for n in range(10)}
    s3.create_bucket(Bucket="kept")
    for key, body in bodies.items():
        s3.put_object(Bucket="kept", Key=key, Body=body)
    world.start(ADDED)
    world.wait_for_data()
    if event == "removal":
        name = f"{world.pods[ADDED][0]}.{DOMAIN}"
        assert world.run(1, "holdfast", "node", "remove", name, "--yes", "--wait") == 0
        world.delete(ADDED)
    else:
        assert world.delete(ADDED) == 0
        world.start(ADDED)
        world.lab.kill(ADDED)
        world.lab.drives.replace(ADDED, 1)
        world.start(ADDED)
        world.wait_for_data()
    assert len(world.read_format(1).nodes) == len(world.processes)
    world.lab.kill(1)
    s3 = world.client(max(world.processes))
    assert {k: s3.get_object(Bucket="kept", Key=k)["Body"].read() for k in bodies} == bodies
