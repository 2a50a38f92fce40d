"""A real node refuses one of version 0.2.0, and works with it once that runs 0.3.0. Old handshakes get no proofs."""

import os
import socket

from node.cluster.rpc.errors import decode_error, too_old_error
from node.cluster.rpc.transport.tcp_frames import FrameKind
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from tests.cluster.dev_cluster import CREDENTIALS, DevCluster
from tests.cluster.release import OLDEST_PEER, RELEASE_0_2, unpack_release
from tests.fakes.peer_wire import frame, hello
from tests.servers.process import request

WRONG_SECRET = "does not share this cluster's secret"


def send_hello(port, message):
    with socket.create_connection(("127.0.0.1", port), 60) as connection:
        opening = frame(FrameKind.OPEN, b"frames")
        connection.sendall(opening + frame(FrameKind.DATA, message.SerializeToString()))
        with connection.makefile("rb") as replies:
            _greeting, challenge = (
                replies.read(int.from_bytes(replies.read(5)[1:])) for _ in range(2)
            )
    return pb.Challenge.FromString(challenge)


def gives_proofs(cluster, port):
    """Calls node 1 as an old node 2. The refusal of a stale incarnation names the current one."""
    names = cluster.name(2), cluster.name(1)
    try:
        refusal = send_hello(port, hello(*names, 0))
    except ConnectionRefusedError:
        return None  # the worker is starting
    incarnation = getattr(decode_error("", refusal.error, refusal.detail), "current", 0)
    return bool(send_hello(port, hello(*names, incarnation)).proofs)


def check_both_directions(cluster):
    for writer, reader in ((1, 2), (2, 1)):
        data = os.urandom(3 << 20)
        cluster.client(writer).put_object(Bucket="mixed", Key="key", Body=data)
        assert cluster.client(reader).get_object(Bucket="mixed", Key="key")["Body"].read() == data


def test_0_2_is_refused_until_it_runs_0_3():
    cluster = DevCluster(nodes=2, drives=2, HOLDFAST_WORKERS="1")
    first = int(cluster.name(1).rpartition(":")[2]) + 1
    ports = range(first, first + 3)  # of the main process and two workers
    cluster.programs[2] = unpack_release(RELEASE_0_2)
    try:
        cluster.start(
            1,
            HOLDFAST_WORKERS="2",
            HOLDFAST_DATA_PORTS=f"{first}-{ports[-1]}",
            HOLDFAST_CLUSTER_SECRET="the-next-secret-of-this-cluster",
            HOLDFAST_CLUSTER_SECRET_PREVIOUS=CREDENTIALS.cluster_secret,
        )
        cluster.start(2)
        refusal = str(too_old_error(cluster.name(2)))
        cluster.until(lambda: all(refusal in cluster.log(n) for n in (1, 2)), "the remedy")
        cluster.wait_ready(1, what="live")
        assert refusal in request("GET", f"{cluster.s3_url(1)}/health/ready").body.decode()
        assert gives_proofs(cluster, first) is False

        cluster.kill(2)
        cluster.programs[2] = unpack_release(OLDEST_PEER)
        cluster.start(2, HOLDFAST_CLUSTER_SECRET="the-secret-of-another-cluster")
        cluster.until(lambda: all(WRONG_SECRET in cluster.log(n) for n in (1, 2)), "the diagnosis")

        cluster.kill(2)
        cluster.start(2)
        cluster.wait_ready(1, 2)
        cluster.client().create_bucket(Bucket="mixed")
        check_both_directions(cluster)
        cluster.until(lambda: all(gives_proofs(cluster, p) is False for p in ports), "refusals")
    finally:
        cluster.down()
