"""The real `mc admin trace` and `mc admin logs` follow all nodes and workers of a cluster."""

from __future__ import annotations

import http.client
import itertools
import json
import socket
import tarfile
from contextlib import ExitStack
from urllib.parse import parse_qs, urlencode, urlsplit

import httpx
import pytest
from botocore.exceptions import ClientError

from tests.cluster.dev_cluster import DevCluster, wait_for_console
from tests.interop.event_watchers import Listener
from tests.interop.minio_identities import SECRET, policy
from tests.servers import minio
from tests.servers.process import aws_client, find_program, request, stop, until

numbers = itertools.count()


@pytest.fixture(scope="module")
def cluster():
    """Nodes 1 and 2 have two workers each, and the others have none."""
    cluster = DevCluster(drives=1)
    try:
        for node in cluster.numbers:
            cluster.start(node, HOLDFAST_WORKERS="2" if node <= 2 else "1")
        cluster.wait_ready(*cluster.numbers)
        cluster.client().create_bucket(Bucket="data")
        yield cluster
    finally:
        cluster.down()


def target(cluster, node, keys=None):
    user, password = keys or (cluster.credentials.user, cluster.credentials.password)
    return cluster.s3_url(node).replace("://", f"://{user}:{password}@")


def mc(cluster, command, code=0, keys=None):
    return minio.mc(cluster.servers, *command.split(), code=code, s=target(cluster, 1, keys))


class Follower:
    """A running `mc` whose alias `s` is a node."""

    def __init__(self, cluster, command, node=1, keys=None):
        self.cluster, self.name = cluster, f"mc-{next(numbers)}"
        words = [find_program("mc"), "--no-color", *command.split()]
        alias = target(cluster, node, keys)
        self.process = cluster.servers.start(self.name, words, MC_HOST_s=alias, MC_UPDATE="off")

    @property
    def output(self):
        return self.cluster.servers.log(self.name)

    @property
    def records(self):
        return [json.loads(line) for line in self.output.split("\n")[:-1]]

    def wait_for(self, text):
        until(f"{text!r} from {self.name}", lambda: text in self.output)

    def wait_until_tracing(self, node):
        """Requests a missing key through new connections, which reach every worker, until the trace shows it."""
        marker = f"marker-{next(numbers)}"

        def is_traced():
            request("GET", f"{self.cluster.s3_url(node)}/data/{marker}")
            return self.output.count(marker) >= 4

        until(f"a trace of node {node}", is_traced)


@pytest.fixture
def follow(cluster):
    followers = []

    def start(*arguments, **named):
        followers.append(Follower(cluster, *arguments, **named))
        return followers[-1]

    yield start
    for each in followers:
        stop(each.process)


def test_a_trace_shows_each_request_of_every_node_once(cluster, follow):
    traces = [follow("admin trace --json s", node) for node in (1, 3)]
    for trace, node in itertools.product(traces, cluster.numbers):
        trace.wait_until_tracing(node)
    expected = []
    for node, number in itertools.product(cluster.numbers, range(4)):
        cluster.client(node).put_object(Bucket="data", Key=f"a b/{node}-{number}", Body=b"x" * 100)
        expected.append((cluster.name(node), f"/data/a b/{node}-{number}", 200, 100))
    for trace in traces:
        for _, path, *_ in expected:
            trace.wait_for(path)
        found = [
            (each["host"], each["path"], each["statusCode"], each["callStats"]["rx"])
            for each in trace.records
            if each["api"] == "s3.PutObject"
        ]
        assert sorted(found) == sorted(expected)


@pytest.mark.parametrize(
    "option",
    ["--errors", "--status-code 403", "--method GET", "--funcname s3.GetObject", "--path data/m*"],
)
def test_trace_filters(cluster, follow, option):
    trace = follow(f"admin trace {option} s")
    trace.wait_until_tracing(3)
    cluster.client(3).put_object(Bucket="data", Key="filtered-out", Body=b"")
    trace.wait_until_tracing(3)
    assert "[403 Forbidden] s3.GetObject" in trace.output and "filtered-out" not in trace.output


def test_a_verbose_trace_has_headers_but_no_secrets(cluster, follow):
    trace = follow("admin trace -v s")
    trace.wait_until_tracing(2)
    client = cluster.client(2, signature_version="s3v4")
    sent = []
    client.meta.events.register("before-send.s3", lambda request, **_: sent.append(request))
    client.put_object(Bucket="data", Key="verbose", Body=b"content", Metadata={"colour": "red"})
    url = client.generate_presigned_url("get_object", {"Bucket": "data", "Key": "verbose"})
    assert request("GET", url).status == 200
    headers = {"X-Amz-Security-Token": SECRET, "Cookie": SECRET, "X-Custom": SECRET, "Referer": url}
    request("GET", f"{cluster.s3_url(2)}/data/last%1B%5B2J", headers=headers)
    # Workers report separately, so each request needs a text that only its own record has.
    for text in ("Authorization: [hidden]", "X-Amz-Signature=[hidden]", "/data/last%1B[2J"):
        trace.wait_for(text)
    assert "X-Amz-Meta-Colour: red" in trace.output and "Etag: " in trace.output
    in_url = parse_qs(urlsplit(url).query)["X-Amz-Signature"][0]
    in_header = sent[0].headers["Authorization"].decode().rpartition("=")[2]
    assert not [each for each in (SECRET, in_url, in_header, "\x1b") if each in trace.output]


def test_a_support_bundle_after_a_trace_is_complete_and_names_no_object(cluster, follow, tmp_path):
    trace = follow("admin trace s")
    trace.wait_until_tracing(2)
    put = cluster.client(2).put_object(Bucket="data", Key="private-name", Body=b"")
    trace.wait_for("private-name")
    cluster.command("support", str(tmp_path / "bundle.tar.gz"))
    with tarfile.open(tmp_path / "bundle.tar.gz") as archive:
        text = "".join(archive.extractfile(each).read().decode() for each in archive)
    assert put["ResponseMetadata"]["RequestId"] in text and "private-name" not in text


def cause_log_line(cluster, node):
    """Sends a request that the node logs, and returns its id."""
    with pytest.raises(ClientError) as refused:
        cluster.client(node).get_object(Bucket="data", Key="x", VersionId="not a version")
    return refused.value.response["ResponseMetadata"]["RequestId"]


def test_logs_show_the_last_lines_and_follow_every_node(cluster, follow):
    everything = follow("admin logs s")
    until("the last ten lines", lambda: everything.output.count("\n") >= 10)
    for node in cluster.numbers:
        everything.wait_for(cause_log_line(cluster, node))
    earlier = [cause_log_line(cluster, 3) for _ in range(3)]
    one = follow(f"admin logs --json --last 2 --type application s {cluster.name(3)}")
    one.wait_for(earlier[-1])
    elsewhere = cause_log_line(cluster, 4)
    everything.wait_for(elsewhere)
    later = cause_log_line(cluster, 3)
    one.wait_for(later)
    assert elsewhere not in one.output
    shown = [each.get("requestID") for each in one.records]
    assert [each for each in shown if each in (*earlier, later)] == [*earlier[1:], later]


def test_a_stream_needs_minio_s_action_and_ends_with_it(cluster, follow):
    document = policy({"Effect": "Allow", "Action": ["admin:ServerTrace"]})
    (cluster.dir / "tracer.json").write_text(json.dumps(document))
    mc(cluster, "admin policy create s tracer tracer.json")
    mc(cluster, f"admin user add s ann {SECRET}")
    mc(cluster, "admin trace s", 1, ("ann", SECRET))
    mc(cluster, "admin policy attach s tracer --user ann")
    trace = follow("admin trace s", keys=("ann", SECRET))
    trace.wait_until_tracing(1)
    assert "admin:GetLogs is not allowed" in mc(cluster, "admin logs s", 1, ("ann", SECRET))
    mc(cluster, "admin user disable s ann")
    assert trace.process.wait(60) == 1


def start_download(stack, port, request_line, headers="", body=""):
    """Returns a response of which only the head has been read."""
    connection = stack.enter_context(socket.socket())
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
    connection.settimeout(60)
    connection.connect(("127.0.0.1", port))
    head = f"{request_line}\r\nHost: 127.0.0.1:{port}\r\nContent-Length: {len(body)}\r\n{headers}"
    connection.sendall(f"{head}\r\n{body}".encode())
    response = stack.enter_context(http.client.HTTPResponse(connection))
    response.begin()
    assert response.status == 200
    return response


def test_a_replaced_secret_ends_streams_and_fails_downloads(cluster, follow):
    keys, url = ("bob", SECRET), cluster.s3_url(2)
    port = urlsplit(url).port
    console = f"http://127.0.0.1:{port + 1}"
    mc(cluster, f"admin user add s bob {SECRET}")
    mc(cluster, "admin policy attach s consoleAdmin --user bob")
    cluster.client().put_object(Bucket="data", Key="large", Body=bytes(32 << 20))
    trace = follow("admin trace s", 2, keys)
    trace.wait_until_tracing(2)
    wait_for_console(console)
    login = httpx.post(
        f"{console}/api/login", json={"access_key": "bob", "secret_key": SECRET}, timeout=60
    )
    headers = f"Cookie: holdfast_session={login.cookies['holdfast_session']}\r\n"
    headers += "Content-Type: application/x-www-form-urlencoded\r\n"
    form = urlencode({"chosen": '{"keys": ["large"]}', "csrf": login.json()["csrf"]})
    link = aws_client("s3", url, keys).generate_presigned_url(
        "get_object", {"Bucket": "data", "Key": "large"}
    )
    with ExitStack() as stack:
        listener = stack.enter_context(Listener(target(cluster, 2, keys), "data"))
        downloads = [start_download(stack, port, f"GET {link.removeprefix(url)} HTTP/1.1")]
        for version in (
            "1.1",
            "1.0",
        ):  # nginx defaults to 1.0, in which the archive has no end marker
            line = f"POST /api/buckets/data/zip HTTP/{version}"
            downloads.append(start_download(stack, port + 1, line, headers, form))
        mc(cluster, "admin user add s bob another-secret")
        assert trace.process.wait(60) == 1
        assert listener.wait_for_abort() == []
        for download in downloads:
            request_id = download.getheader("x-amz-request-id") or download.getheader(
                "x-request-id"
            )
            until("the log line of the interruption", lambda it=request_id: it in cluster.log(2))
            with pytest.raises((http.client.IncompleteRead, ConnectionError)):
                download.read()


def test_mistakes_are_explained(cluster, follow):
    follow("admin trace --call storage s").wait_for("traces only S3 calls")
    assert f"the nodes are {cluster.name(1)}" in mc(cluster, "admin logs s nowhere", 1)
    assert "between 1 and 1000" in mc(cluster, "admin logs --last 1001 s", 1)


def test_a_stopped_node_is_reported_and_ends_its_own_streams(cluster, follow):
    elsewhere, own = follow("admin trace s"), follow("admin trace s", 2)
    for trace in (elsewhere, own):
        trace.wait_until_tracing(2)
    assert cluster.stop(2) == 0
    elsewhere.wait_for("the node is not responding")
    cluster.start(2)
    elsewhere.wait_for("the node is responding again")
    cluster.wait_ready(2)
    elsewhere.wait_until_tracing(2)
    assert "were missed" not in elsewhere.output
    assert own.process.wait(60) == 1 and own.output.endswith(". EOF.\n")  # not an unexpected EOF
