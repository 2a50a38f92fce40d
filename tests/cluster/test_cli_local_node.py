"""Commands beside a node with HTTPS need no settings, and trust no certificate but that node's."""

from __future__ import annotations

import contextlib
import datetime
import http.server
import os
import socket
import ssl
import threading
from dataclasses import replace

import msgspec
import pytest

from node.app.launch import local_node
from node.app.launch.local_node import NodeDescription
from node.base.errors import ConfigError
from node.cli.client import AdminClient, RequestFailed, load_client_config
from node.cli.mc.aliases import Aliases
from tests.cluster.dev_cluster import run_cli, wait_for_console
from tests.fakes.certificate_authority import CertAuthority
from tests.servers.process import Servers, free_port, request

pytestmark = pytest.mark.light
ROOT = {"HOLDFAST_ROOT_USER": "operator", "HOLDFAST_ROOT_PASSWORD": "operator-password"}
BROWSER = {"Accept": "text/html,*/*", "User-Agent": "Mozilla/5.0"}


@pytest.fixture
def servers():
    with Servers() as started:
        yield started


def start(servers, port, *arguments, **settings):
    listen = ("--s3-listen", f"127.0.0.1:{port}")
    process = servers.start_node("node", "data", *listen, *arguments, **settings)
    servers.wait("node", process, lambda: "node ready" in servers.log("node"))


def succeed(settings, *words):
    done = run_cli(settings, *words)
    assert done.returncode == 0, done
    return done.stdout


def test_commands_work_with_a_certificate_for_a_host_name(servers, monkeypatch):
    authority, port = CertAuthority(servers.dir), free_port(3)
    files = authority.files(address="nas.test")
    start(
        servers,
        port,
        *("--console-listen", f"127.0.0.1:{port + 2}"),
        HOLDFAST_TLS_CERTIFICATE=files.certificate,
        HOLDFAST_TLS_KEY=files.key,
        HOLDFAST_REGION="eu-west-1",
    )
    # Without an endpoint, commands look at the default port on each of the machine's addresses.
    monkeypatch.setattr("node.cli.client_config.DEFAULT_ENDPOINT", f"http://127.0.0.2:{port}")
    succeed({}, "bucket", "create", "photos")
    for url in ("http://127.0.0.1", "https://127.0.0.1", "http://localhost"):
        assert "photos" in succeed({}, "bucket", "list", "--endpoint", f"{url}:{port}")
    succeed({}, "bucket", "versioning", "photos", "on")
    assert "no versions" in run_cli({}, "bucket", "rewind", "photos", "--to", "1s").stderr
    assert files.certificate in succeed({}, "config")
    succeed({"HOLDFAST_S3_LISTEN": f"127.0.0.1:{port}"}, "healthcheck")

    config = load_client_config({})
    assert config.public_s3 == f"https://nas.test:{port}"
    keys = {"accessKey": config.user, "secretKey": config.password.value}
    aliases = Aliases(str(servers.dir), {}, verify_tls=True)
    assert aliases.connect({"url": f"http://localhost:{port}", **keys}).list_buckets() == ["photos"]

    # A command that began before a renewal, and one that begins before the node has loaded it.
    other = authority.files("other").certificate
    with open(other) as file:
        stale = (ssl.PEM_cert_to_DER_cert(file.read()),)
    began = replace(config, local=msgspec.structs.replace(config.local, certificates=stale))
    assert AdminClient(began).request("GET", "/admin/v1/cluster")
    authority.files(address="nas.test")
    assert len(load_client_config({}).local.certificates) == 2
    succeed({}, "user", "list")


def test_a_packaged_node_and_a_browser(servers, monkeypatch):
    port, file = free_port(3), servers.dir / "holdfast.env"
    url, console = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    start(servers, port, HOLDFAST_DOMAIN="s3.test", **ROOT)
    wait_for_console(console)
    monkeypatch.setattr("node.cli.client_config.DEFAULT_ENDPOINT", f"http://127.0.0.1:{port + 2}")
    monkeypatch.setattr("node.cli.client_config.PACKAGE_ENV_FILE", file)
    assert "needs credentials" in run_cli({}, "status", "--endpoint", url).stderr
    lines = "".join(f"{name}={value}\n" for name, value in ROOT.items())
    file.write_text(f"{lines}HOLDFAST_S3_LISTEN=:{port + 2}\n")  # another node's
    assert "needs credentials" in run_cli({}, "status", "--endpoint", url).stderr
    file.write_text(f"{lines}HOLDFAST_S3_LISTEN=:{port}\n")
    succeed({}, "bucket", "create", "photos")
    assert run_cli({}, "status", "--console", console).returncode == 2
    with pytest.raises(RequestFailed, match=r"^name is missing \(InvalidRequest\)$"):
        AdminClient(load_client_config({})).request("POST", "/admin/v1/users", body={})

    response = request("GET", f"{url}/", headers=BROWSER)
    assert (response.status, response.headers["location"]) == (307, f"{console}/")
    for path, headers in (
        ("/", {}),
        ("/", {"Accept": "text/html", "User-Agent": "Java/17"}),
        ("/?max-buckets=1", BROWSER),
        ("/photos", BROWSER),
        ("/", BROWSER | {"Host": f"photos.s3.test:{port}"}),
        ("/", BROWSER | {"Host": "proxy.test"}),
        ("/", BROWSER | {"Host": f"other.test/x?:{port}"}),
    ):
        assert request("GET", url + path, headers=headers).status in (400, 403), (path, headers)


@contextlib.contextmanager
def serve_https(files):
    """Yields the port of a server that answers every GET with an empty JSON object."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n{}")

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


@contextlib.contextmanager
def describe_node(port, certificate, uid, monkeypatch):
    """Answers on a node's sockets as the Unix user `uid`."""
    url = f"https://127.0.0.1:{port}"
    with open(certificate) as file:
        der = ssl.PEM_cert_to_DER_cert(file.read())
    found = NodeDescription("", s3=url, console=url, s3_host="127.0.0.1", certificates=(der,))

    def respond(listener):
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    connection.sendall(msgspec.msgpack.encode(found))

    monkeypatch.setattr(local_node, "get_peer_uid", lambda _: uid)
    with contextlib.ExitStack() as stack:
        for name in (
            local_node.format_port_socket_name(port),
            local_node.format_url_socket_name(url, url),
        ):
            listener = stack.enter_context(socket.socket(socket.AF_UNIX))
            listener.bind(name)
            listener.listen()
            (thread := threading.Thread(target=respond, args=(listener,))).start()
            stack.callback(thread.join)
            stack.callback(listener.shutdown, socket.SHUT_RDWR)
        yield


def fetch(port, **settings):
    url = f"https://127.0.0.1:{port}"
    config = load_client_config(ROOT | settings, endpoint=url, console=url)
    return AdminClient(config).request("GET", "/")


def test_only_the_named_certificate_of_a_trusted_user_is_accepted(tmp_path, monkeypatch):
    authority, me, stranger = CertAuthority(tmp_path), os.geteuid(), os.geteuid() + 4711
    served = authority.files(address="nas.test", lasts=datetime.timedelta(seconds=-1))
    with serve_https(served) as port:
        with describe_node(port, served.certificate, me, monkeypatch):
            assert fetch(port) == {}
        for certificate, uid in (
            (authority.files("sibling").certificate, me),
            (served.certificate, stranger),
        ):
            with (
                describe_node(port, certificate, uid, monkeypatch),
                pytest.raises(RequestFailed, match="certificate"),
            ):
                fetch(port)


def test_another_users_node_cannot_point_at_this_users_credentials(tmp_path):
    (tmp_path / "holdfast.env").write_text(
        "HOLDFAST_ROOT_USER=abc\nHOLDFAST_ROOT_PASSWORD=password\n"
    )
    description = NodeDescription("abc", (str(tmp_path),))
    assert local_node.LocalNode(description, os.geteuid()).read_credentials() == ("abc", "password")
    assert local_node.LocalNode(description, os.geteuid() + 4711).read_credentials() is None


@pytest.mark.parametrize(
    ("options", "has_ca", "remedy"),
    [
        ({}, False, "not trusted.*HOLDFAST_TRUSTED_CAS"),
        ({"address": "nas.test"}, True, "not valid for the name 127.0.0.1.*HOLDFAST_ENDPOINT"),
        ({"lasts": datetime.timedelta(seconds=-1)}, True, "expired.*HOLDFAST_TLS_CERTIFICATE"),
    ],
)
def test_a_certificate_error_names_its_remedy(tmp_path, options, has_ca, remedy):
    authority = CertAuthority(tmp_path)
    with (
        serve_https(authority.files(**options)) as port,
        pytest.raises(RequestFailed, match=remedy),
    ):
        fetch(port, HOLDFAST_TLS_CA=str(authority.ca) if has_ca else "")


@pytest.mark.parametrize("variable", ["HOLDFAST_TRUSTED_CAS", "HOLDFAST_TLS_CA"])
def test_commands_and_mc_trust_a_private_ca(tmp_path, variable):
    authority = CertAuthority(tmp_path)
    settings = {variable: str(authority.ca)}
    with serve_https(authority.files()) as port:
        assert fetch(port, **settings) == {}
        aliases = Aliases(str(tmp_path), settings, verify_tls=True)
        assert aliases.connect({"url": f"https://127.0.0.1:{port}"}).request("GET", "/")


def test_mc_verifies_the_certificate_of_another_server(tmp_path):
    with serve_https(CertAuthority(tmp_path).files()) as port:
        entry = {"url": f"https://127.0.0.1:{port}"}
        with pytest.raises(RequestFailed, match="not trusted"):
            Aliases(str(tmp_path), {}, verify_tls=True).connect(entry).request("GET", "/")
        assert Aliases(str(tmp_path), {}, verify_tls=False).connect(entry).request("GET", "/")


def test_an_invalid_port_is_reported():
    with pytest.raises(ConfigError, match="invalid host or port"):
        load_client_config(ROOT, endpoint="http://127.0.0.1:port")
