"""The repository's docker-compose.yml, started by `make up`."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

from chaos.environments import NODES
from chaos.running_clusters import ComposeCluster
from tests.containers.engine import Project, Replacement, docker
from tests.servers.process import free_port


class FourNodes(Project):
    """Overrides only the image's tag and the published ports, which the user's own cluster may be using."""

    def __init__(self, checkout: Path, folder: Path) -> None:
        super().__init__(shutil.copytree(checkout, folder / "checkout", symlinks=True))

        def publish(*ports):
            return Replacement(f"127.0.0.1:{free_port()}:{port}" for port in ports)

        self.network = f"{self.name}_default"
        self.services = {
            f"node{node}": {"image": self.name, "ports": publish(9000, 9001)} for node in NODES
        }
        self.services["prometheus"] = {"ports": publish(9090)}
        self.override(self.services)

    def __exit__(self, *error) -> None:
        super().__exit__(*error)
        docker("rmi", self.name, code=None)


class PoweredContainers(ComposeCluster):
    """Cuts a container's link before killing it, so that its peers receive no FIN or RST."""

    def __init__(self, project: FourNodes) -> None:
        super().__init__()
        self.project = project
        self.containers = {node: project.container(f"node{node}") for node in NODES}

    def poweroff(self, *nodes: int) -> float:
        begun = time.monotonic()
        self.off |= set(nodes)
        for node in nodes:
            docker("network", "disconnect", self.project.network, self.containers[node].name)
            docker("kill", self.containers[node].name)
        return begun

    def poweron(self, node: int) -> None:
        name = self.containers[node].name
        docker("network", "connect", "--alias", f"node{node}", self.project.network, name)
        super().poweron(node)
