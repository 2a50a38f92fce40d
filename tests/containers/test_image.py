"""The image on its own: its files, its default command and its volume."""

from __future__ import annotations

import os
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.containers.engine import WRITE_READY, Container, Project, docker
from tests.servers.process import aws_client, until

pytestmark = pytest.mark.timeout(1800)
CREDENTIALS = ["--env=HOLDFAST_ROOT_USER=admin", "--env=HOLDFAST_ROOT_PASSWORD=long-enough"]


def test_the_image_has_the_manual_the_alerts_and_an_sbom(images, checkout):
    def shell(command):
        script = f"cd /opt/holdfast/lib/*/site-packages/node && {command}"
        return docker("run", "--rm", "--entrypoint=sh", images["default"], "-c", script)

    pages = {str(path.relative_to(checkout)) for path in checkout.glob("docs/**/*.md")}
    assert set(shell("cd api/admin && find docs -name '*.md'").split()) == pages
    assert "## WriteQuorumLost" in shell("cat api/admin/docs/ALERTS.md")
    assert shell("cat cli/static/alerts.yml") == (checkout / "alerts.yml").read_text().strip()
    sbom = shell("cat /opt/holdfast/share/sbom.cdx.json")
    for library in ("grpcio", "aiokafka", "aiormq", "nats-py", "paho-mqtt", "redis"):
        assert f"pkg:pypi/{library}@" in sbom


def test_without_any_setting_a_single_node_keeps_its_data_when_recreated(images, tmp_path):
    service = f"{{image: '{images['default']}', healthcheck: {{interval: 1s}}}}"
    (tmp_path / "docker-compose.yml").write_text(f"services: {{s3: {service}}}")
    with Project(tmp_path) as project:
        project.compose("up", "--detach")
        first = project.container("s3")
        first.wait_until_healthy()
        first.wait_until_passes(*WRITE_READY)
        first.exec("test", "-f", "/data/format.json")
        first.exec("holdfast", "bucket", "create", "photos")  # with the generated credentials

        project.compose("up", "--detach", "--force-recreate")
        second = project.container("s3")
        assert second.name != first.name
        second.wait_until_passes(*WRITE_READY)
        assert "photos" in second.exec("holdfast", "bucket", "list").stdout


def test_configured_drives_replace_the_default_and_are_never_mistaken_for_it(images, tmp_path):
    (tmp_path / "config").write_text('volumes = "/data/disk{1...2}"')
    config = [f"--volume={tmp_path}/config:/etc/config", "--env=HOLDFAST_CONFIG=/etc/config"]
    with Container.start(*CREDENTIALS, *config, images["default"]) as node:
        node.wait_until_passes(*WRITE_READY)
        node.exec("test", "-f", "/data/disk2/format.json")
        assert node.stop() == 0
        with Container.start("--volumes-from", node.name, images["default"]) as unconfigured:
            assert unconfigured.wait_for_exit() == 2
            assert "is a drive of its own" in unconfigured.log()


@pytest.mark.parametrize("variable", ["HOLDFAST_NODE=node1:9002", "RUSTFS_VOLUMES=/mnt/disk"])
def test_a_node_that_was_meant_to_have_other_drives_does_not_use_the_default(images, variable):
    with Container.start(*CREDENTIALS, "--env", variable, images["default"]) as node:
        assert node.wait_for_exit() == 2
        assert "HOLDFAST_VOLUMES is not set" in node.log()


def test_the_health_check_compiles_nothing_and_loads_no_framework(images):
    with Container.start(images["default"]) as node:
        node.wait_until_passes("test", "-s", "/dev/shm/holdfast.url")
        node.wait_until_passes("holdfast", "healthcheck")
        trace = node.exec("env", "PYTHONVERBOSE=1", "holdfast", "healthcheck").stderr
    loaded = re.findall(r"^# code object from '?([^'\n]+)", trace, re.MULTILINE)
    assert loaded and [path for path in loaded if not path.endswith(".pyc")] == []
    assert [path for path in loaded if re.search("/(typer|asyncio|grpc|httpx)/", path)] == []


def test_a_new_volume_is_rebuilt_but_the_mount_point_of_a_missing_disk_is_not(images, tmp_path):
    (tmp_path / "unmounted").mkdir()
    project = Project(tmp_path)

    def start(*sources):
        service = {
            "image": images["compat"],
            "command": "serve /data/disk{1...4}",
            "volumes": [f"{source}:/data/disk{n}" for n, source in enumerate(sources, start=1)],
        }
        content = {"services": {"s3": service}, "volumes": dict.fromkeys(("d1", "d2", "d3", "new"))}
        (tmp_path / "docker-compose.yml").write_text(yaml.safe_dump(content))
        project.compose("up", "--detach")
        node = project.container("s3")
        node.wait_until_passes(*WRITE_READY)
        return node

    with project:
        start("d1", "d2", "d3", "./disk")
        node = start("d1", "d2", "d3", "./unmounted")
        until("the remedy", lambda: "holdfast drive accept" in node.log())
        assert list((tmp_path / "unmounted").iterdir()) == []
        node = start("d1", "d2", "d3", "new")
        node.wait_until_passes("test", "-f", "/data/disk4/format.json")


def test_a_node_fits_into_256_mib_and_refuses_to_start_in_much_less(images):
    with Container.start("--memory=128m", images["default"]) as node:
        assert node.wait_for_exit() == 2
        assert "raise --memory" in node.log()

    options = ["--memory=256m", "--memory-swap=256m", "--publish=127.0.0.1::9000", *CREDENTIALS]
    with Container.start(*options, images["default"]) as node:
        node.wait_until_passes(*WRITE_READY)
        retries = {"total_max_attempts": 20}  # a small node may respond with SlowDown
        url, keys = f"http://{node.address()}", ("admin", "long-enough")
        # The threads of one client would share its quota of 100 retries, and so get about three each.
        users = [aws_client("s3", url, keys, retries=retries) for _ in range(32)]
        users[0].create_bucket(Bucket="photos")
        body = os.urandom(16 << 20)

        def round_trip(s3, key):
            s3.put_object(Bucket="photos", Key=key, Body=body)
            return s3.get_object(Bucket="photos", Key=key)["Body"].read() == body

        with ThreadPoolExecutor(32) as clients:
            assert all(clients.map(round_trip, users, map(str, range(32))))
        assert "HOLDFAST_MEMORY_LIMIT=256MiB" in node.log()
        assert node.stop() == 0 and not node.inspect()["State"]["OOMKilled"]
