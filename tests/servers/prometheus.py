"""A real Prometheus that evaluates the project's alert rules."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlencode

import yaml

from tests.servers.process import ROOT, Servers, find_program, free_port, request

_UNITS = {"s": 1, "m": 60, "h": 3600}


def _seconds(text: str) -> int:
    return int(text[:-1]) * _UNITS[text[-1]]


def scale_rule_durations(factor: int) -> dict[str, Any]:
    """Returns alerts.yml with every `for` divided by `factor`. Ranges shrink less, because they need samples."""
    rules: dict[str, Any] = yaml.safe_load((ROOT / "alerts.yml").read_text())
    if factor == 1:
        return rules

    def shorter_range(match: re.Match[str]) -> str:
        return f"[{max(_seconds(match[1]) * 5 // factor, 5)}s]"

    for rule in [rule for group in rules["groups"] for rule in group["rules"]]:
        if "for" in rule:
            rule["for"] = f"{max(_seconds(rule['for']) // factor, 1)}s"
        rule["expr"] = re.sub(r"\[(\d+[smh])\]", shorter_range, rule["expr"])
    return rules


class Prometheus:
    """Scrapes `jobs` (the `host:port` targets of each job name) every second. `factor` shortens the rules."""

    def __init__(
        self, servers: Servers, jobs: Mapping[str, Sequence[str]], factor: int = 60
    ) -> None:
        port = free_port()
        self.url, name = f"http://127.0.0.1:{port}", f"prometheus-{port}"
        self.dir = servers.dir / name
        self.dir.mkdir()
        (self.dir / "alerts.yml").write_text(yaml.safe_dump(scale_rule_durations(factor)))
        self._configure(jobs)
        command = [
            find_program("prometheus"),
            f"--config.file={self.dir}/prometheus.yml",
            f"--storage.tsdb.path={self.dir}/data",
            f"--web.listen-address=127.0.0.1:{port}",
            "--scrape.discovery-reload-interval=100ms",
            "--web.enable-lifecycle",
        ]
        process = servers.start(name, command)
        servers.wait(name, process, lambda: request("GET", f"{self.url}/-/ready").status == 200)

    def _configure(self, jobs: Mapping[str, Sequence[str]]) -> None:
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": list(targets)}]}
                for job, targets in jobs.items()
            ],
        }
        (self.dir / "prometheus.yml").write_text(yaml.safe_dump(config))

    def retarget(self, jobs: Mapping[str, Sequence[str]]) -> None:
        """Replaces the targets, as service discovery does when pods come and go."""
        self._configure(jobs)
        assert request("POST", f"{self.url}/-/reload").status == 200

    def api(self, path: str, **query: str) -> Any:
        response = request("GET", f"{self.url}/api/v1/{path}?{urlencode(query)}")
        assert response.status == 200, response.body
        return json.loads(response.body)["data"]

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        """Returns the labels and the current value of each series."""
        result = self.api("query", query=expression)["result"]
        return [(row["metric"], float(row["value"][1])) for row in result]

    def firing(self) -> list[dict[str, str]]:
        """Returns the labels of each firing alert, including `alertname`."""
        return [row["labels"] for row in self.api("alerts")["alerts"] if row["state"] == "firing"]
