"""One setting makes a real node trust a private CA. The tests of Vault, LDAP, brokers and the standby use it too."""

from __future__ import annotations

import json
import shutil
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.fakes.certificate_authority import CertAuthority
from tests.servers.holdfast import PROGRAM, Holdfast
from tests.servers.minio import Minio
from tests.servers.process import free_port, request, until


@pytest.fixture
def receiver(servers):
    """An HTTPS server. `bodies` has what it received, by the first part of the path."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["content-length"])).decode()
            name = self.path.split("/")[1]
            server.bodies[name] = server.bodies.get(name, "") + body
            self.do_HEAD()

        def do_HEAD(self):
            self.send_response(200)
            self.end_headers()

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(servers.tls.crt, servers.tls.key)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, True, do_handshake_on_connect=False)
        server.host, server.bodies = f"127.0.0.1:{server.server_port}", {}
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def upload_with_event(s3, key):
    rule = {"QueueArn": "arn:minio:sqs::A:webhook", "Events": ["s3:ObjectCreated:*"]}
    s3.create_bucket(Bucket="photos")
    s3.put_bucket_notification_configuration(
        Bucket="photos", NotificationConfiguration={"QueueConfigurations": [rule]}
    )
    s3.put_object(Bucket="photos", Key=key, Body=b"x")


def test_events_audit_records_and_alerts_wait_for_the_setting(servers, receiver, tmp_path):
    node = Holdfast(
        servers,
        drives=1,
        HOLDFAST_TRUSTED_CAS=CertAuthority(tmp_path).ca,
        HOLDFAST_WORKERS="2",
        HOLDFAST_COMPATIBILITY="minio",
        HOLDFAST_WEBHOOKS=f"A=https://{receiver.host}/events",
        HOLDFAST_AUDIT=f"https://{receiver.host}/audit",
        HOLDFAST_AUDIT_OUTBOX=tmp_path / "outbox",
        HOLDFAST_ALERT_URLS=f"jsons://{receiver.host}/alerts",
    )
    upload_with_event(node.s3, "waiting")
    assert "HOLDFAST_TRUSTED_CAS" in node.command("alerts", "test", code=1)
    until("the remedy", lambda: "HOLDFAST_TRUSTED_CAS" in node.command("jobs", "--json", code=None))
    assert not receiver.bodies

    node.restart(HOLDFAST_TRUSTED_CAS=servers.tls.ca)
    node.command("alerts", "test")
    assert json.JSONDecoder().raw_decode(receiver.bodies["alerts"])[0]["title"]
    for name in ("events", "audit"):
        until(name, lambda name=name: "waiting" in receiver.bodies.get(name, ""))
    node.stop()


def test_a_node_that_cannot_start_sends_its_alert(servers, receiver, tmp_path):
    (drive := tmp_path / "drive").write_text("a file in place of the folder")
    servers.run(
        [PROGRAM, "serve", drive],
        code=2,
        HOLDFAST_TRUSTED_CAS=servers.tls.ca,
        HOLDFAST_ALERT_URLS=f"jsons://{receiver.host}/alerts",
        TMPDIR=tmp_path,
    )
    assert "NodeNotServing" in receiver.bodies["alerts"]


def test_minios_folder_works_as_at_minio(servers, receiver):
    hook = {"MINIO_NOTIFY_WEBHOOK_ENABLE_A": "on"}
    hook["MINIO_NOTIFY_WEBHOOK_ENDPOINT_A"] = f"https://{receiver.host}/events"
    minio = Minio(servers)
    shutil.copy(servers.tls.ca, minio.dir / "certs/CAs")
    minio.stop()
    minio.env |= hook
    minio.start()
    upload_with_event(minio.s3, "of-minio")
    until("MinIO's event", lambda: "of-minio" in receiver.bodies.get("events", ""))
    minio.stop()

    words = ("--address", f"127.0.0.1:{minio.port}", "--certs-dir", minio.dir / "certs")
    root = {name: text for name, text in minio.env.items() if "ROOT" in name}
    process = servers.start_node(
        "successor", servers.dir / "successor", *words, verb="server", **root, **hook,
        HOLDFAST_CONSOLE_LISTEN=f"127.0.0.1:{free_port()}",
    )  # fmt: skip
    health = f"{minio.url}/health/ready/write"
    servers.wait("successor", process, lambda: request("GET", health).status == 200)
    upload_with_event(minio.client(), "of-holdfast")
    until("Holdfast's event", lambda: "of-holdfast" in receiver.bodies["events"])
