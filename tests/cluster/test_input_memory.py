"""Sends each parser of the S3 and console ports its most expensive input, on a node with 512 MiB."""

import asyncio
import contextlib
import gzip
import hashlib
import http.server
import io
import json
import resource
import socket
import ssl
import threading
import time
import zipfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import jwt
import pytest
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives.asymmetric import ec

from iam.signer import sign_headers
from node.api.http import tls_acceptor
from node.api.http.input_budget import InputBudget
from node.base.limits import KIB, MIB
from tests.fakes.certificate_authority import CertAuthority
from tests.fuzz.targets import forms
from tests.servers.capped import BUCKET, CappedNode
from tests.servers.holdfast import PASSWORD, USER
from tests.servers.process import Servers

pytestmark = pytest.mark.timeout(300)

ROOT = (USER, PASSWORD)
RESET = 0  # in place of a status
FORM = {"content-type": "application/x-www-form-urlencoded"}
JSON = {"content-type": "application/json"}
MULTIPART = {"content-type": "multipart/form-data; boundary=b"}
IMPORT = "/minio/admin/v3/import-iam"


@pytest.fixture(scope="module")
def open_files():
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


@pytest.fixture(scope="module")
def node(open_files):
    with Servers() as servers:
        yield CappedNode(servers)


def create_user(node, name, policy=""):
    node.iam.create_user(UserName=name)
    if policy:
        node.iam.attach_user_policy(UserName=name, PolicyArn=f"arn:aws:iam::aws:policy/{policy}")
    key = node.iam.create_access_key(UserName=name)["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


def message(method, target, body=b"", headers=None, keys=None, payload=""):
    headers = {"host": "localhost", "content-length": str(len(body)), **(headers or {})}
    if keys:
        path, _, query = target.partition("?")
        pairs = [query.partition("=")[::2]] if query else []
        region = "" if path.startswith("/minio/") else "us-east-1"
        payload = payload or hashlib.sha256(body).hexdigest()
        headers |= sign_headers(method, path, pairs, headers, *keys, region, time.time(), payload)
    lines = [f"{method} {target} HTTP/1.1", *map(": ".join, headers.items()), "", ""]
    return "\r\n".join(lines).encode() + body


def send(port, data):
    """Returns the status of the response, which may come before the node has read all data."""
    with socket.create_connection(("127.0.0.1", port), 60) as client:
        with contextlib.suppress(ConnectionError):
            client.sendall(data)
        with contextlib.suppress(ConnectionError):
            return int(client.recv(12, socket.MSG_WAITALL)[9:] or RESET)
    return RESET


def send_together(port, data, clients):
    """Returns the statuses, other than those of requests that the node has shed."""
    with ThreadPoolExecutor(clients) as pool:
        statuses = Counter(pool.map(send, [port] * clients, [data] * clients))
    print(statuses)
    return statuses.keys() - {503, RESET}


@contextlib.contextmanager
def held_connections(port, data, count):
    """Opens connections that send as much of `data` as the kernel takes, and then neither send nor read."""
    with contextlib.ExitStack() as stack:
        for number in range(1, count + 1):
            client = stack.enter_context(socket.socket())
            # As on a real network, the kernel then buffers little of a response.
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, MIB)
            client.settimeout(60)
            client.connect(("127.0.0.1", port))
            with contextlib.suppress(ConnectionError):
                client.send(data)
            if number % 500 == 0 or number == count:  # waits until the node has accepted them
                assert send(port, message("GET", "/minio/health/live")) == 200
        yield


# ---- HTTP ----------------------------------------------------------------------------------------
@pytest.mark.parametrize("offset", [0, 1], ids=["s3", "console"])
@pytest.mark.parametrize(
    ("data", "count"),
    [
        pytest.param(b"GET / HTTP/1.1\r\na: " + b"b" * 32_000, 3000, id="unfinished heads"),
        pytest.param(b"GET / HTTP/1.1\r\n" + b"ab:cd\r\n" * 4500, 500, id="tiny headers"),
        pytest.param(b"GET /minio/health/live HTTP/1.1\r\n\r\n" * 7000, 50, id="pipelining"),
    ],
)
def test_requests_that_have_not_started(node, offset, data, count):
    with node.survives(growth_mib=60), held_connections(node.port + offset, data, count):
        node.check_serves()


@pytest.mark.parametrize(
    ("offset", "path"), [(0, "/metrics"), (1, "/admin/v1/openapi.json")], ids=["s3", "console"]
)
def test_responses_that_are_never_read(node, offset, path):
    data = message("GET", path) * 8
    assert send(node.port + offset, data) == 200
    with node.survives(growth_mib=100), held_connections(node.port + offset, data, 2500):
        node.check_serves()


@pytest.mark.parametrize("unit", [b"ab:cd\r\n", b"a"], ids=["many", "long"])
def test_endless_http_trailers(node, unit):
    head = b"POST /?Action=x HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\na:"
    with node.survives(growth_mib=20):
        assert send(node.port, head + unit * (32 * MIB // len(unit))) in (400, RESET)


def test_long_bucket_names_are_not_cached(node):
    with node.survives(growth_mib=40):
        for number in range(800):
            target = f"/%F0%9F%98%80{number}{'a' * 31_000}/key"
            assert send(node.port, message("GET", target)) in (400, 403, 404)


def test_slow_bodies_hold_no_slots(node):
    query = message("POST", "/", bytes(200 * KIB), FORM)[:-1]
    login = json.dumps({"access_key": USER, "secret_key": PASSWORD}).encode()
    login = message("POST", "/api/login", login, JSON)
    with node.survives(growth_mib=80):
        with held_connections(node.port, query, 600):
            assert "Users" in node.iam.list_users()
        with held_connections(node.port + 1, login[:-1], 100):
            assert send(node.port + 1, login) == 200


@pytest.mark.usefixtures("open_files")
def test_tls_connections_without_a_request():
    hello = b"\x01\x02\0\0" + bytes(112_000 - 4)  # the start of a ClientHello of 128 KiB
    records = b"".join(
        b"\x16\x03\x01\x3e\x80" + hello[at : at + 16_000] for at in range(0, len(hello), 16_000)
    )
    with Servers() as servers, contextlib.ExitStack() as clients:
        node = CappedNode(servers, tls=True)
        context = ssl.create_default_context(cafile=node.ca)

        def connect():
            return clients.enter_context(socket.create_connection(("127.0.0.1", node.port), 60))

        with node.survives(growth_mib=250):
            for _ in range(2000):
                with contextlib.suppress(ConnectionError):
                    connect().sendall(records)
            for _ in range(300):
                client = clients.enter_context(
                    context.wrap_socket(connect(), server_hostname="localhost")
                )
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                client.sendall(message("POST", "/", bytes(250 * KIB), FORM))
                assert client.recv(12) == b"HTTP/1.1 400"
        assert "Traceback" not in node.log()


async def test_burst_of_tls_clients_is_served(monkeypatch, tmp_path):
    monkeypatch.setattr(tls_acceptor, "BURST_S", 600)
    authority = CertAuthority(tmp_path)
    files, served = authority.files(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    served.load_cert_chain(files.certificate, files.key)
    context = ssl.create_default_context(cafile=authority.ca)

    class Greeter(asyncio.Protocol):
        def connection_made(self, transport):
            transport.write(b"hello\n")

    async def greet(client):
        reader, writer = await asyncio.open_connection(
            sock=client, ssl=context, server_hostname="127.0.0.1"
        )
        with contextlib.closing(writer):
            return await reader.readline()

    with socket.create_server(("127.0.0.1", 0), backlog=100) as listener:
        clients = [socket.create_connection(listener.getsockname()) for _ in range(50)]
        acceptor = tls_acceptor.TlsAcceptor(listener, served, Greeter, InputBudget(4 * MIB), 64)
        try:
            assert await asyncio.gather(*map(greet, clients)) == [b"hello\n"] * 50
        finally:
            acceptor.stop()


def test_header_that_makes_a_pattern_backtrack(node):
    headers = {"x-amz-grant-read": "id=" + " " * 30_000 + '"a"b'}
    with node.survives(growth_mib=20):
        assert send(node.port, message("PUT", "/granted", b"", headers, ROOT)) == 400


# ---- bodies --------------------------------------------------------------------------------------
def test_tiny_aws_chunks(node):
    body, headers = (
        b"1\r\na\r\n" * 40_000 + b"0\r\n\r\n",
        {"x-amz-decoded-content-length": "40000"},
    )
    data = message(
        "PUT", f"/{BUCKET}/tiny", body, headers, ROOT, "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
    )
    with node.survives(growth_mib=60):
        assert send_together(node.port, data, 10) == {200}
    assert node.s3.get_object(Bucket=BUCKET, Key="tiny")["Body"].read() == b"a" * 40_000


def test_form_without_fields_or_file(node):
    data = message("POST", f"/{BUCKET}", b"\r\n" * 8 * MIB, MULTIPART)
    with node.survives(growth_mib=40):
        assert send_together(node.port, data, 16) == {400}


def numbered(template, count):
    return b"".join(template % number for number in range(count))


XML = {
    "namespace of elements": lambda: b'<a xmlns="%s">%s' % (b"u" * MIB, numbered(b"<a%d/>", 200)),
    "namespace of attributes": lambda: (
        b'<a xmlns:n="%s"%s>' % (b"u" * MIB, numbered(b' n:a%d=""', 200))
    ),
    "attributes": lambda: b"<a%s>" % numbered(b' a%x=""', 400_000),
    "elements": lambda: b"<a>" + b"<a/>" * 1_000_000,
    "depth": lambda: b"<a>" * 1_000_000,
    "entities": lambda: b'<!DOCTYPE a [<!ENTITY e "%s">]><a>%s' % (b"e" * MIB, b"&e;" * 1000),
}


@pytest.mark.parametrize("name", XML)
def test_xml_of_an_anonymous_caller(node, name):
    data = message("POST", f"/{BUCKET}?delete", XML[name]())
    with node.survives(growth_mib=60):
        assert send_together(node.port, data, 8) == {400}


def test_body_that_understates_its_size(node):
    headers = {"x-amz-decoded-content-length": "1", "content-length": str(4 * MIB)}
    data = message("POST", f"/{BUCKET}?delete", b"<", headers)
    with node.survives(growth_mib=40), held_connections(node.port, data, 100):
        assert send(node.port, data) == 400


@pytest.mark.parametrize(
    ("path", "unit", "size", "status"),
    [
        ("/api/login", b"{},", 60 * KIB, 400),
        ("/api/login", b"[", 60 * KIB, 400),
        ("/api/buckets/operations/rewrite", b"{},", 4000 * KIB, 413),
    ],
)
def test_json_of_an_anonymous_caller(node, path, unit, size, status):
    data = message("POST", path, b"[" + unit * (size // len(unit)) + b"0]", JSON)
    with node.survives(growth_mib=80):
        assert send_together(node.port + 1, data, 40) == {status}


def test_query_forms_and_tokens(node):
    given = {"Action": "AssumeRoleWithWebIdentity", "RoleArn": "arn:aws:iam::000000000000:role/r"}
    given |= {"RoleSessionName": "ab", "WebIdentityToken": "W1tb" * 4900 + ".e30.e30"}  # [[[...
    with node.survives(growth_mib=80):
        for body in (b"a=" + b"%41" * 80_000, b"a&" * 120_000, urlencode(given).encode()):
            assert send_together(node.port, message("POST", "/", body, FORM), 20) == {400}
        data = message("GET", "/", headers={"x-amz-security-token": "A" * 30_000}, keys=ROOT)
        assert send(node.port, data) in (400, 403)


def test_encrypted_admin_bodies(node):
    with node.survives(growth_mib=100):
        keys = create_user(node, "nobody")
        data = message("PUT", "/minio/admin/v3/add-user?accessKey=new", bytes(100), keys=keys)
        assert send(node.port, data) == 403  # 400 would mean that the node tried to decrypt it
        data = message("PUT", "/minio/admin/v3/add-service-account", bytes(100), keys=keys)
        assert send_together(node.port, data, 10) == {400}


# ---- policies ------------------------------------------------------------------------------------
def policy(patterns, **more):
    condition = {"StringLike": {"aws:UserAgent": patterns}}
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::{BUCKET}/*"}
    statement |= {"Condition": condition, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": statement}, separators=(",", ":"))


def test_variables_that_multiply_a_header(node):
    with node.survives(growth_mib=40):
        document = policy("${aws:Referer}" * 1400, Principal="*")
        node.s3.put_bucket_policy(Bucket=BUCKET, Policy=document)
        for number in range(20):
            headers = {"user-agent": "a", "referer": f"{number}" + "a" * 30_000}
            assert send(node.port, message("GET", f"/{BUCKET}/k", headers=headers)) == 403
        node.s3.delete_bucket_policy(Bucket=BUCKET)


def test_simulated_policies_are_not_all_kept(node):
    with node.survives(growth_mib=55):
        for number in range(50):
            document = policy([str(number), *["*a"] * 4000])
            node.iam.simulate_custom_policy(
                PolicyInputList=[document], ActionNames=["s3:GetObject"]
            )


# ---- archives ------------------------------------------------------------------------------------
def zipped(pieces, method=zipfile.ZIP_DEFLATED, declared=None):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", method, compresslevel=1) as archive:
        with archive.open("iam-assets/policies.json", "w") as file:
            file.writelines(pieces)
        if declared:
            archive.filelist[0].file_size = declared
    return buffer.getvalue()


def with_many_entries():
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr("a", "")
        archive.filelist *= 170_000
    return buffer.getvalue()


ARCHIVES = {
    "bzip2": lambda: zipped([bytes(MIB)] * 100, zipfile.ZIP_BZIP2, declared=10),
    "lzma": lambda: zipped([bytes(MIB)] * 60, zipfile.ZIP_LZMA, declared=10),
    "deflate": lambda: zipped([bytes(MIB)] * 100),
    "deflate with a false size": lambda: zipped([bytes(MIB)] * 100, declared=10),
    "entries": with_many_entries,
    "json values": lambda: zipped([b'{"p":{"a":[', b"{}," * 5_000_000, b"0]}}"]),
}


@pytest.mark.parametrize("name", ARCHIVES)
def test_archives_that_expand(node, name):
    archive = ARCHIVES[name]()
    with node.survives(growth_mib=70):
        assert send(node.port, message("PUT", IMPORT, archive, keys=ROOT)) == 400
        for path in ("identities/import", "identities/correct", "buckets/import"):
            assert (
                send(node.port + 1, message("POST", f"/admin/v1/{path}", archive, keys=ROOT)) == 400
            )


def test_largest_archives_at_the_same_time(node):
    archive = zipped(
        [b'{"p":{"a":[', b'{"ab":"cd"},' * 240_000, b"0]}}", b" " * 5 * MIB], zipfile.ZIP_STORED
    )
    with node.survives(growth_mib=200):
        assert send_together(node.port, message("PUT", IMPORT, archive, keys=ROOT), 60) == {409}


def test_a_reader_cannot_have_an_archive_unpacked(node):
    archive = zipped([bytes(MIB)] * 15)
    with node.survives(growth_mib=20):
        keys = create_user(node, "reader", "diagnostics")
        assert send(node.port, message("PUT", IMPORT, archive, keys=keys)) == 403
        for path in ("identities/import", "identities/correct", "buckets/import"):
            assert (
                send(node.port + 1, message("POST", f"/admin/v1/{path}", archive, keys=keys)) == 403
            )


def test_bodies_that_workers_relay():
    with Servers() as servers:
        node = CappedNode(servers, HOLDFAST_WORKERS="2")
        data = message("PUT", IMPORT, bytes(8 * MIB), keys=("unknown", "secret"))
        with node.survives(growth_mib=200):
            assert send_together(node.port, data, 60) == {403}
            with held_connections(node.port, message("POST", "/", b"ab", FORM)[:-1], 300):
                assert "Users" in node.iam.list_users()


# ---- responses of other servers ------------------------------------------------------------------
def test_compressed_response_of_an_identity_provider(node):
    body, requested = gzip.compress(gzip.compress(bytes(150 * MIB), 1)), []

    class Provider(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            requested.append(self.headers["Accept-Encoding"])
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Encoding: gzip, gzip\r\n\r\n" + body)

    with http.server.HTTPServer(("127.0.0.1", 0), Provider) as server, node.survives(growth_mib=40):
        threading.Thread(target=server.handle_request, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        made = node.iam.create_open_id_connect_provider(Url=url, ClientIDList=["app"])
        trust = {"Effect": "Allow", "Action": "sts:AssumeRoleWithWebIdentity"}
        trust["Principal"] = {"Federated": made["OpenIDConnectProviderArn"]}
        role = node.iam.create_role(
            RoleName="web", AssumeRolePolicyDocument=json.dumps({"Statement": trust})
        )
        claims = {"iss": url, "aud": "app", "sub": "ann", "exp": int(time.time()) + 600}
        key = jwt.Key.load(ec.generate_private_key(ec.SECP256R1()), "ES256")
        token = jwt.encode(claims, key, "ES256", {"kid": "k"})
        with pytest.raises(ClientError, match="IDPCommunicationError"):
            node.client("sts").assume_role_with_web_identity(
                RoleArn=role["Role"]["Arn"], RoleSessionName="ann", WebIdentityToken=token
            )
    assert requested == ["identity"]


# ---- transfers -----------------------------------------------------------------------------------
def test_responses_that_nobody_reads(node):
    node.restart()  # transfers may take the whole budget, and the other tests have filled the caches
    with node.survives():
        node.s3.put_object(Bucket=BUCKET, Key="unread", Body=bytes(250 * KIB))
        data = message("GET", f"/{BUCKET}/unread", keys=ROOT)
        with held_connections(node.port, data, 2500):
            pass


def test_large_forms(node):
    node.restart()
    with node.survives():
        fields = node.s3.generate_presigned_post(BUCKET, "form")["fields"]
        fields = [forms.part(f"name={n}".encode(), v.encode()) for n, v in fields.items()]
        body = b"".join([*fields, forms.part(b"name=file", bytes(11 * MIB)), forms.END])
        assert send_together(node.port, message("POST", f"/{BUCKET}", body, MULTIPART), 16) == {204}


def test_first_requests_for_the_openapi_document_share_its_cost():
    with Servers() as servers:
        fresh = CappedNode(servers)
        with fresh.survives(growth_mib=60):
            data = message("GET", "/admin/v1/openapi.json")
            assert send_together(fresh.port + 1, data, 100) == {200}
