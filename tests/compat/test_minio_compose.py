"""Runs compose files that were written for MinIO with the Holdfast image, and with real MinIO as the control."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.compat.image import NAMED, Container, image  # noqa: F401
from tests.servers.certificates import Certificates
from tests.servers.minio import IMAGE_VARIABLES
from tests.servers.process import find_program, until

pytestmark = pytest.mark.timeout(1500)  # includes building the image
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
http.server.ThreadingHTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
"""


def services(name):
    return yaml.safe_load((FILES / name).read_text())["services"]


def words(value):
    return shlex.split(value) if isinstance(value, str) else value


def start(built, target, service, folder, **options):
    """Starts a service as Compose would. The target "minio" is the root image with MinIO's programs in it."""
    volumes = {f"/run/secrets/{name}": folder / name for name in service.get("secrets", ())}
    for source, path in (volume.split(":") for volume in service["volumes"]):
        volumes[path] = folder / source if source.startswith("./") else NAMED
    entrypoint, env = words(service.get("entrypoint")), service.get("environment", {})
    if target == "minio":
        volumes |= {f"/usr/bin/{name}": find_program(name) for name in ("minio", "mc")}
        entrypoint, target = entrypoint or ["minio"], "compat"
        env = IMAGE_VARIABLES | env | {"MINIO_UPDATE": "off", "MC_UPDATE": "off"}
    return Container(
        built,
        words(service["command"]),
        target=target,
        entrypoint=entrypoint,
        env=env,
        volumes=volumes,
        hostname=service.get("hostname", "container"),
        **options,
    )


def wait_until_healthy(container, service):
    test = service["healthcheck"]["test"]
    container.wait_until_healthy(*(["sh", "-c", test] if isinstance(test, str) else test[1:]))


def mc(container, url, *arguments, code=0):
    return container.beside(find_program("mc"), *arguments, MC_HOST_s3=url, code=code).stdout


def round_trip(container, url, folder, key):
    source = folder / "source"
    source.write_text(text := os.urandom(100_000).hex())
    mc(container, url, "cp", source, f"s3/{key}")
    assert mc(container, url, "cat", f"s3/{key}") == text
    return text


@pytest.mark.parametrize("target", ["minio", "default"])
def test_variables_health_check_set_up_script_and_webhook(image, target, tmp_path):  # noqa: F811
    compose = services("basic.yml")
    with start(image, target, compose["minio"], tmp_path) as node:
        events = tmp_path / "events"
        with events.open("w") as output:
            enter = ["nsenter", "--target", str(node.pid), "--net"]
            webhook = subprocess.Popen([*enter, sys.executable, "-c", WEBHOOK], stdout=output)
        node.callback(webhook.wait, 60)
        node.callback(webhook.kill)
        until(
            "the webhook", lambda: not node.beside("curl", "127.0.0.1:8080", code=None).returncode
        )
        wait_until_healthy(node, compose["minio"])

        path = f"{find_program('mc').parent}:{os.environ['PATH']}"
        for _ in range(2):  # Compose runs it again at every start
            node.beside(*words(compose["setup"]["entrypoint"]), PATH=path)

        text = round_trip(node, "http://app:app-password@127.0.0.1:9000", tmp_path, "uploads/a.txt")
        by_domain = ["-H", "Host: uploads.s3.test:9000", "127.0.0.1:9000/a.txt"]
        assert node.beside("curl", "-sf", *by_domain).stdout == text
        assert "eu-west-1" in node.beside("curl", "-s", "127.0.0.1:9000/uploads?location").stdout
        line = until("the event", lambda: "\n" in events.read_text() and events.read_text())
        path, token, event = json.loads(line.splitlines()[0])
        assert (path, token) == ("/events", "Bearer shop-token")
        assert (event["EventName"], event["Key"]) == ("s3:ObjectCreated:Put", "uploads/a.txt")

        if target != "minio":
            assert "MINIO_SCANNER_SPEED is not supported" in node.log()
            assert "shop-password" not in node.log() and "shop-token" not in node.log()
            node.wait_until_healthy("holdfast", "bucket", "list")  # with MinIO's variables
            assert node.exec("mc", "sql", "local/uploads", code=2).stderr
            assert node.stop() == 0


@pytest.mark.parametrize("target", ["minio", "compat"])
def test_shell_command_secret_files_and_a_bind_mount_of_root(image, target, tmp_path):  # noqa: F811
    service = services("shell.yml")["minio"]
    (tmp_path / "root_user").write_text("shop-admin\n")
    (tmp_path / "root_password").write_text("shop-password\n")
    url = "http://shop-admin:shop-password@127.0.0.1:9100"
    with start(image, target, service, tmp_path) as node:
        wait_until_healthy(node, service)
        until("the bucket", lambda: "uploads/" in mc(node, url, "ls", "s3", code=None))
        text = round_trip(node, url, tmp_path, "uploads/a.txt")
        if target != "minio":
            node.wait_until_healthy()  # the image's own check finds the port of --address

    with start(image, "compat", service, tmp_path) as node:  # the first one was killed
        if target == "minio":
            before = sorted((tmp_path / "data").rglob("*"))
            assert node.wait_for_exit() == 2
            assert "holdfast migrate" in node.log()
            assert sorted((tmp_path / "data").rglob("*")) == before
        else:
            node.wait_until_healthy("mc", "ready", "local")
            assert mc(node, url, "cat", "s3/uploads/a.txt") == text


@pytest.mark.parametrize("target", ["minio", "default"])
def test_a_set_up_script_in_the_same_container_and_unnamed_secrets(image, target, tmp_path):  # noqa: F811
    service = services("entrypoint.yml")["minio"]
    (tmp_path / "access_key").write_text("shop-admin\n")
    (tmp_path / "secret_key").write_text("shop-password\n")
    with start(image, target, service, tmp_path) as node:
        wait_until_healthy(node, service)
        logo = node.beside("curl", "-sf", "-w", "%{content_type}", "127.0.0.1:9000/site/logo.webp")
        assert logo.stdout == "hello\nimage/webp"
        round_trip(node, "http://app:app-password@127.0.0.1:9000", tmp_path, "uploads/a.txt")
        mc(node, "http://minioadmin:minioadmin@127.0.0.1:9000", "ls", "s3", code=1)
        if target != "minio":
            root = ["MINIO_ROOT_USER=shop-admin", "MINIO_ROOT_PASSWORD=shop-password"]
            assert "app" in node.exec("env", *root, "holdfast", "user", "list").stdout


def test_the_default_image_names_the_root_image_if_it_cannot_write(image, tmp_path):  # noqa: F811
    data = tmp_path / "data"
    with Container(image, ["minio", "server", "/data"], volumes={"/data": data}) as node:
        assert node.wait_for_exit() == 2
        assert "/data is not writable by user 1500" in node.log() and "-compat" in node.log()
    assert list(data.iterdir()) == []


def test_certificates_at_minios_path_enable_tls(image, tmp_path):  # noqa: F811
    made, certs = Certificates(tmp_path), tmp_path / "certs"
    certs.mkdir()
    (certs / "public.crt").write_bytes(Path(made.crt).read_bytes())
    (certs / "private.key").write_bytes(Path(made.key).read_bytes())
    volumes = {"/data": NAMED, "/root/.minio/certs": certs}
    with Container(image, ["server", "/data"], volumes=volumes) as node:
        node.wait_until_healthy("mc", "--insecure", "ready", "local")
        node.wait_until_healthy()
        alias = ["mc", "alias", "set", "s3", "https://127.0.0.1:9000", "minioadmin", "minioadmin"]
        assert "CERTIFICATE_VERIFY_FAILED" in node.exec(*alias, code=1).stderr
        node.exec(*alias, "--insecure")
        node.beside("curl", "-f", "--cacert", made.ca, "https://127.0.0.1:9000/minio/health/live")


def test_four_nodes_form_a_cluster_that_survives_the_loss_of_one(image, tmp_path):  # noqa: F811
    compose = services("cluster.yml")
    hosts = {name: f"10.77.0.{number}" for number, name in enumerate(compose, start=1)}
    with contextlib.ExitStack() as stack:
        nodes = {
            name: stack.enter_context(start(image, "compat", service, tmp_path, hosts=hosts))
            for name, service in compose.items()
        }
        first = nodes["minio1"]  # its namespace holds the bridge
        first.beside("sh", "-ec", "ip link add bridge0 type bridge; ip link set bridge0 up")
        for name, node in nodes.items():
            pair = f"ip link add {name} type veth peer name eth0 netns {node.pid}"
            first.beside("sh", "-ec", f"{pair}; ip link set {name} master bridge0 up")
            node.beside("sh", "-ec", f"ip addr add {hosts[name]}/24 dev eth0; ip link set eth0 up")
        for name, node in nodes.items():
            wait_until_healthy(node, compose[name])

        url = "http://minioadmin:minioadmin@127.0.0.1:9000"
        mc(first, url, "mb", "s3/uploads")
        text = round_trip(nodes["minio4"], url, tmp_path, "uploads/a.txt")
        nodes["minio4"].close()
        assert mc(nodes["minio2"], url, "cat", "s3/uploads/a.txt") == text
