"""The ledger as a client of a local cluster."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import urllib.parse
from pathlib import Path
from typing import Any

from .dev_cluster import ROOT, DevCluster


class Ledger:
    """chaos.ledger against some nodes, in a process of its own; a request that fails at one goes to the next."""

    def __init__(self, world: DevCluster, journal: Path, *nodes: int) -> None:
        self.credentials = world.credentials
        urls = [urllib.parse.urlsplit(world.s3_url(node)).netloc for node in nodes]
        self.common = ["--endpoints", ",".join(urls), "--journal", str(journal), "--conns", "4"]

    def run(self, verb: str, *options: str) -> subprocess.Popen[str]:
        keys = {
            "AWS_ACCESS_KEY_ID": self.credentials.user,
            "AWS_SECRET_ACCESS_KEY": self.credentials.password,
        }
        return subprocess.Popen(
            [sys.executable, "-m", "chaos.ledger", verb, *self.common, *options],
            env={**os.environ, **keys},
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def write(self, *options: str) -> subprocess.Popen[str]:
        """Until it is told to stop. `options` win over those from here."""
        usual = ("--rate", "20", "--failover", "--seconds", "800", "--large", "300000")
        return self.run("write", *usual, *options)

    def verify(self) -> dict[str, Any]:
        return dict(json.loads(self.run("verify").communicate(timeout=120)[0]))
