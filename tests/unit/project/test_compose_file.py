"""Tests the Compose file, the Dockerfile and the credentials of `make up` as text. tests/containers runs them."""

from __future__ import annotations

import re
import stat
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from node.base.config.settings import Settings, load_settings
from tests import ROOT

NODES = ["node1", "node2", "node3", "node4"]


def compose_file() -> dict[str, Any]:
    with (ROOT / "docker-compose.yml").open() as file:
        loaded: dict[str, Any] = yaml.safe_load(file)
    return loaded


def interpolate(value: Any, variables: dict[str, str]) -> Any:
    """Expands ${NAME}, ${NAME:-default} and ${NAME:?message} as Compose does."""

    def replace(match: re.Match[str]) -> str:
        name, kind, rest = match["name"], match["kind"], match["rest"] or ""
        if variables.get(name):
            return variables[name]
        if kind == ":?":
            raise KeyError(f"{name}: {rest}")
        return rest

    if isinstance(value, dict):
        return {key: interpolate(item, variables) for key, item in value.items()}
    if isinstance(value, list):
        return [interpolate(item, variables) for item in value]
    if isinstance(value, str):
        return re.sub(r"\$\{(?P<name>\w+)(?:(?P<kind>:[-?])(?P<rest>[^}]*))?\}", replace, value)
    return value


def environment_file(path: Path) -> dict[str, str]:
    lines = (line for line in path.read_text().splitlines() if line and not line.startswith("#"))
    return dict(line.split("=", 1) for line in lines)


def create_env(path: Path) -> None:
    subprocess.run([ROOT / "scripts/create-env.sh", path], check=True, capture_output=True)


def dockerfile() -> list[tuple[str, str]]:
    text = (ROOT / "Dockerfile").read_text().replace("\\\n", " ")
    lines = [line for line in text.splitlines() if line and not line.startswith("#")]
    return [(line.split(None, 1)[0], line.split(None, 1)[1]) for line in lines]


def instruction(name: str) -> str:
    return [rest for found, rest in dockerfile() if found == name][-1]


# ---- the file ------------------------------------------------------------------------------------------
def test_each_node_has_four_separate_volumes() -> None:
    content = compose_file()
    used = []
    for name in NODES:
        mounts = [volume.split(":") for volume in content["services"][name]["volumes"]]
        assert [target for _, target in mounts] == [f"/data/disk{number}" for number in range(1, 5)]
        used += [source for source, _ in mounts]
    assert len(set(used)) == 16
    assert set(used) < set(content["volumes"])


def test_one_service_builds_the_image_that_all_nodes_use() -> None:
    services = compose_file()["services"]
    assert [name for name, service in services.items() if "build" in service] == ["node1"]
    images = {(services[name]["image"], services[name]["pull_policy"]) for name in NODES}
    assert images == {("holdfast:local", "never")}


def test_each_node_has_a_valid_configuration(tmp_path: Path) -> None:
    create_env(tmp_path / ".env")
    content = interpolate(compose_file(), environment_file(tmp_path / ".env"))
    loaded: list[Settings] = []
    for name in NODES:
        service = content["services"][name]
        loaded.append(
            load_settings({}, {key: str(value) for key, value in service["environment"].items()})
        )
        assert service["hostname"] == name
        assert loaded[-1].node == f"{name}:9002"
        mounted = tuple(volume.split(":")[1] for volume in service["volumes"])
        assert loaded[-1].local_drive_paths == mounted
        assert f":{loaded[-1].s3_listen[1]}" in service["ports"][0]
        assert f":{loaded[-1].console_listen[1]}" in service["ports"][1]
        assert service["restart"] == "unless-stopped"
        assert service["sysctls"]["net.ipv4.tcp_retries2"] <= 8
        assert service["healthcheck"]["test"][0] == "CMD"
    assert len({settings.cluster_secret for settings in loaded}) == 1
    ports = [port.split(":")[-2] for s in content["services"].values() for port in s["ports"]]
    assert len(set(ports)) == len(ports)


@pytest.mark.parametrize("name", ["ROOT_USER", "ROOT_PASSWORD", "CLUSTER_SECRET"])
def test_credentials_are_required(tmp_path: Path, name: str) -> None:
    create_env(tmp_path / ".env")
    variables = environment_file(tmp_path / ".env")
    del variables[f"HOLDFAST_{name}"]
    with pytest.raises(KeyError, match="make up"):
        interpolate(compose_file(), variables)


def test_the_file_holds_no_secret() -> None:
    environment = compose_file()["services"]["node1"]["environment"]
    for name in ("ROOT_USER", "ROOT_PASSWORD", "CLUSTER_SECRET"):
        assert environment[f"HOLDFAST_{name}"].startswith(f"${{HOLDFAST_{name}:?")


def test_prometheus_scrapes_every_node_and_has_the_alerts() -> None:
    services = compose_file()["services"]
    mounts = dict(volume.split(":")[:2] for volume in services["prometheus"]["volumes"][:2])
    assert all((ROOT / source).is_file() for source in mounts)
    assert mounts["./alerts.yml"] == "/etc/prometheus/alerts.yml"
    config = yaml.safe_load((ROOT / "monitoring/prometheus/prometheus.yml").read_text())
    assert config["rule_files"] == ["alerts.yml"]
    (scrape,) = config["scrape_configs"]
    assert scrape["static_configs"][0]["targets"] == [f"{name}:9000" for name in NODES]
    assert scrape["metrics_path"] == "/metrics"


def test_credentials_are_made_once(tmp_path: Path) -> None:
    file = tmp_path / ".env"
    create_env(file)
    made = file.read_text()
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert len(environment_file(file)["HOLDFAST_ROOT_PASSWORD"]) == 40
    create_env(file)
    assert file.read_text() == made
    create_env(tmp_path / "other")
    assert (tmp_path / "other").read_text() != made
    assert sorted(path.name for path in tmp_path.iterdir()) == [".env", "other"]


# ---- the image -----------------------------------------------------------------------------------------
def test_the_image_runs_as_an_ordinary_user() -> None:
    names = [name for name, _ in dockerfile()]
    assert instruction("USER") == "1500"  # Kubernetes cannot verify that a name is not root
    assert names[-2:] == ["FROM", "USER"], "the default target is the last stage"


def test_the_image_is_built_from_files_that_reach_the_engine() -> None:
    let_through = {
        line[1:] for line in (ROOT / ".dockerignore").read_text().splitlines() if line[:1] == "!"
    }
    copied: set[str] = set()
    for name, rest in dockerfile():
        if name == "COPY" and not rest.startswith("--from"):
            copied |= set(rest.split()[:-1])
    assert copied == let_through
    packages = {path.parent.name for path in ROOT.glob("*/py.typed")}
    assert packages <= copied
