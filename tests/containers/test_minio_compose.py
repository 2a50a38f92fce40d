"""Runs compose files that were written for MinIO with the Holdfast image, and with real MinIO as the control."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest
import yaml

from tests.containers.engine import Container, Project, docker, run, unique_name
from tests.servers.certificates import Certificates
from tests.servers.minio import IMAGE_VARIABLES
from tests.servers.process import find_program, request, until

pytestmark = pytest.mark.timeout(1800)  # includes building the image
FILES = Path(__file__).with_name("minio_compose")
WEBHOOK = """
import http.server, json, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if body:
            print(json.dumps([self.path, self.headers["Authorization"], json.loads(body)]), flush=True)
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()
http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""


@pytest.fixture(scope="module")
def tags(images, tmp_path_factory):
    """Adds "minio", which stands in for MinIO's images: its real programs and variables on top of the root image."""
    folder, tag = tmp_path_factory.mktemp("minio"), unique_name()
    for name in ("minio", "mc"):
        shutil.copy(find_program(name), folder)
    variables = IMAGE_VARIABLES | {"MINIO_UPDATE": "off", "MC_UPDATE": "off"}
    (folder / "Dockerfile").write_text(
        f"FROM {images['compat']}\n"
        "COPY minio mc /usr/bin/\n"
        f"ENV {' '.join(f'{name}={value}' for name, value in variables.items())}\n"
        'ENTRYPOINT ["minio"]\n'
    )
    docker("build", "--force-rm", "--tag", tag, folder)
    yield images | {"minio": tag}
    docker("rmi", tag)


def load(file, tags, target, folder, **more_services):
    """Overrides the images, publishes the S3 port, and makes the health checks frequent."""
    shutil.copy(FILES / file, folder / "docker-compose.yml")
    overrides = {
        "minio/mc": {"image": tags["minio"]},
        "minio/minio": {
            "image": tags[target],
            "ports": ["127.0.0.1::9000", "127.0.0.1::9100"],
            "healthcheck": {"interval": "2s", "timeout": "60s", "retries": 60},
        },
    }
    services = yaml.safe_load((FILES / file).read_text())["services"]
    project = Project(folder)
    project.override({n: overrides[each["image"]] for n, each in services.items()} | more_services)
    return project


def start(project):
    project.compose("up", "--detach")
    return project.container("minio")


def mc(url, folder, *arguments, code=0):
    env = {"PATH": os.environ["PATH"], "HOME": str(folder), "MC_HOST_s3": url, "MC_UPDATE": "off"}
    return run(find_program("mc"), *arguments, env=env, code=code).stdout


def round_trip(url, folder, key):
    source = folder / "source"
    source.write_text(text := os.urandom(100_000).hex())
    mc(url, folder, "cp", source, f"s3/{key}")
    assert mc(url, folder, "cat", f"s3/{key}") == text
    return text


@pytest.mark.ci_cases("default")
@pytest.mark.parametrize("target", ["minio", "default"])
def test_variables_health_check_set_up_script_and_webhook(tags, target, tmp_path):
    receiver = {"image": tags["default"], "entrypoint": ["python", "-c", WEBHOOK]}
    with load("basic.yml", tags, target, tmp_path, webhook=receiver) as project:
        project.compose("up", "--detach", "webhook")
        webhook = project.container("webhook")
        webhook.wait_until_passes("curl", "127.0.0.1:8080")
        for _ in range(2):  # Compose runs the script again at every start
            node = start(project)
            assert project.container("setup").wait_for_exit() == 0

        address = node.address()
        text = round_trip(f"http://app:app-password@{address}", tmp_path, "uploads/a.txt")
        by_domain = {"Host": "uploads.s3.test:9000"}
        assert request("GET", f"http://{address}/a.txt", headers=by_domain).body.decode() == text
        assert b"eu-west-1" in request("GET", f"http://{address}/uploads?location").body
        events = until("the event", lambda: docker("logs", webhook.name))
        path, token, event = json.loads(events.splitlines()[0])
        assert (path, token) == ("/events", "Bearer shop-token")
        assert (event["EventName"], event["Key"]) == ("s3:ObjectCreated:Put", "uploads/a.txt")

        if target != "minio":
            assert "MINIO_SCANNER_SPEED is not supported" in node.log()
            assert "shop-password" not in node.log() and "shop-token" not in node.log()
            node.exec("holdfast", "bucket", "list")  # with MinIO's variables
            assert node.exec("mc", "sql", "local/uploads", code=2).stderr
            assert node.stop() == 0


@pytest.mark.ci_cases("minio")
@pytest.mark.parametrize("target", ["minio", "compat"])
def test_shell_command_secret_files_and_a_bind_mount_of_root(tags, target, tmp_path):
    (tmp_path / "root_user").write_text("shop-admin\n")
    (tmp_path / "root_password").write_text("shop-password\n")
    with load("shell.yml", tags, target, tmp_path) as project:
        node = start(project)
        node.wait_until_healthy()
        url = f"http://shop-admin:shop-password@{node.address(9100)}"
        until("the bucket", lambda: "uploads/" in mc(url, tmp_path, "ls", "s3", code=None))
        text = round_trip(url, tmp_path, "uploads/a.txt")
        if target != "minio":
            node.exec("holdfast", "healthcheck")  # finds the port of --address
        project.compose("kill")

    with load("shell.yml", tags, "compat", tmp_path) as project:
        node = start(project)
        node.wait_until_passes("mc", "ready", "local")
        url = f"http://shop-admin:shop-password@{node.address(9100)}"
        assert mc(url, tmp_path, "cat", "s3/uploads/a.txt") == text
        if target == "minio":
            until("the takeover", lambda: "taking over MinIO's drives" in node.log())
            assert "libhighwayhash" not in node.log()


@pytest.mark.ci_cases("default")
@pytest.mark.parametrize("target", ["minio", "default"])
def test_a_set_up_script_in_the_same_container_and_unnamed_secrets(tags, target, tmp_path):
    (tmp_path / "access_key").write_text("shop-admin\n")
    (tmp_path / "secret_key").write_text("shop-password\n")
    with load("entrypoint.yml", tags, target, tmp_path) as project:
        node = start(project)
        node.wait_until_healthy()
        address = node.address()
        logo = request("GET", f"http://{address}/site/logo.webp")
        assert (logo.body, logo.headers["Content-Type"]) == (b"hello\n", "image/webp")
        round_trip(f"http://app:app-password@{address}", tmp_path, "uploads/a.txt")
        mc(f"http://minioadmin:minioadmin@{address}", tmp_path, "ls", "s3", code=1)
        if target != "minio":
            root = ["MINIO_ROOT_USER=shop-admin", "MINIO_ROOT_PASSWORD=shop-password"]
            assert "app" in node.exec("env", *root, "holdfast", "user", "list").stdout


def test_the_default_image_names_the_root_image_if_it_cannot_write(images, tmp_path):
    data, command = tmp_path / "data", ["minio", "server", "/data"]
    with Container.start(f"--volume={data}:/data", images["default"], *command) as node:
        assert node.wait_for_exit() == 2
        assert "/data is not writable by user 1500" in node.log() and "-compat" in node.log()
    assert list(data.iterdir()) == []


def test_certificates_at_minios_path_enable_tls(images, tmp_path):
    made, certs = Certificates(tmp_path), tmp_path / "certs"
    certs.mkdir()
    (certs / "public.crt").write_bytes(Path(made.crt).read_bytes())
    (certs / "private.key").write_bytes(Path(made.key).read_bytes())
    options = [f"--volume={certs}:/root/.minio/certs", "--publish=127.0.0.1::9000"]
    with Container.start(*options, images["default"], "server", "/data") as node:
        node.wait_until_passes("mc", "--insecure", "ready", "local")
        node.exec("holdfast", "healthcheck")
        alias = ["mc", "alias", "set", "s3", "https://127.0.0.1:9000", "minioadmin", "minioadmin"]
        node.exec(*alias)  # the node in the container names its certificate
        node.exec(*alias, "--insecure")
        live = f"https://{node.address()}/minio/health/live"
        assert request("GET", live, ca=made.ca).status == 200


def test_four_nodes_form_a_cluster_that_survives_the_loss_of_one(tags, tmp_path):
    with load("cluster.yml", tags, "compat", tmp_path) as project:
        project.compose("up", "--wait")
        first, second, fourth = (
            f"http://minioadmin:minioadmin@{project.container(f'minio{number}').address()}"
            for number in (1, 2, 4)
        )
        mc(first, tmp_path, "mb", "s3/uploads")
        text = round_trip(fourth, tmp_path, "uploads/a.txt")
        project.compose("kill", "minio4")
        assert mc(second, tmp_path, "cat", "s3/uploads/a.txt") == text
