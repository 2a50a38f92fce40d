"""Every kind of client accepts a private CA as `openssl` creates it by default, which Python's default refuses."""

from __future__ import annotations

import socket
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from node.app.alerting.delivery import send_message
from node.app.alerting.messages import Message
from node.base.config.authorities import read_authorities
from node.base.config.options import Secret
from node.cli.client_tls import load_tls_context
from node.runtime.network.tls import CertificateStore
from node.runtime.network.verification import (
    create_verifying_context,
    describe_refusal,
    trust_authorities,
)
from tests.fakes.certificate_authority import CertAuthority

KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
RECIPE = f"""
openssl req -x509 {KEY} -subj /CN=ca -keyout ca.key -out ca.crt
openssl req {KEY} -subj /CN=server -keyout tls.key -out tls.csr
echo subjectAltName=IP:127.0.0.1 >names
openssl x509 -req -in tls.csr -CA ca.crt -CAkey ca.key -set_serial 1 -extfile names -out tls.crt
"""


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(204)
        self.end_headers()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ca")
    subprocess.run(["sh", "-ec", RECIPE], cwd=folder, check=True, capture_output=True, timeout=60)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    with HTTPServer(("127.0.0.1", 0), Handler) as running:
        running.socket = context.wrap_socket(running.socket, server_side=True)
        running.ca = str(folder / "ca.crt")
        threading.Thread(target=running.serve_forever, daemon=True).start()
        yield running
        running.shutdown()


def connect(server, context, name="127.0.0.1"):
    with socket.create_connection(server.server_address, timeout=30) as plain:
        context.wrap_socket(plain, server_hostname=name).close()


def test_pythons_default_refuses_this_ca(server):
    with pytest.raises(ssl.SSLCertVerificationError, match="key usage"):
        connect(server, ssl.create_default_context(cafile=server.ca))


def test_nodes_and_commands_accept_it_and_check_the_name(server, monkeypatch):
    with pytest.raises(ssl.SSLCertVerificationError, match="issuer"):
        connect(server, create_verifying_context())
    contexts = [load_tls_context(server.ca), create_verifying_context(server.ca)]
    monkeypatch.setenv("SSL_CERT_FILE", server.ca)
    for context in (*contexts, create_verifying_context()):
        connect(server, context)
        with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
            connect(server, context, "localhost")


def test_only_an_unknown_ca_is_blamed_on_the_setting(server):
    with pytest.raises(ssl.SSLCertVerificationError) as unknown:
        connect(server, create_verifying_context())
    assert "HOLDFAST_TRUSTED_CAS" in describe_refusal(unknown.value)
    with pytest.raises(ssl.SSLCertVerificationError) as misnamed:
        connect(server, create_verifying_context(server.ca), "localhost")
    assert describe_refusal(misnamed.value) == "it is for another host name"


async def test_alerts_accept_it(server, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", server.ca)
    url = Secret(f"jsons://127.0.0.1:{server.server_port}")
    assert not await send_message(url, Message("title", "body", "info"))


@pytest.fixture
def trust():
    yield lambda file: trust_authorities(read_authorities(file).certificates)
    trust_authorities(())


async def test_a_trusted_certificate_need_not_be_a_root(server, trust):
    trust(server.ca.replace("ca.crt", "tls.crt"))
    connect(server, create_verifying_context())
    url = Secret(f"jsons://127.0.0.1:{server.server_port}")
    assert not await send_message(url, Message("title", "body", "info"))


def test_trusted_cas_apply_neither_to_peers_nor_beside_a_brokers_own(server, trust, tmp_path):
    trust(server.ca)
    connect(server, create_verifying_context())
    files = CertAuthority(tmp_path).files()
    for_peers = CertificateStore(files).bundle.build_peer_tls_context(ssl.PROTOCOL_TLS_CLIENT)
    for context in (for_peers, create_verifying_context(files.ca)):
        with pytest.raises(ssl.SSLCertVerificationError):
            connect(server, context)
