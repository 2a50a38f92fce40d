"""Calls a current and a released node with a stub that is generated from proto/ here."""

import importlib
import subprocess
import sys
from functools import partial

import grpc
import pytest

from node.cluster.rpc.auth import ClusterKeys, build_hello_proofs
from node.cluster.rpc.transport.grpc_transport import BEAT, SERVICE, STREAM_KINDS
from node.cluster.rpc.wire.holdfast import peer_pb2
from tests.cluster.dev_cluster import CREDENTIALS, ROOT, DevCluster
from tests.cluster.release import OLDEST_PEER, unpack_release


@pytest.fixture(scope="module")
def generated(tmp_path_factory):
    """The stub's module. Its import fails if the committed messages were generated from another file."""
    folder = tmp_path_factory.mktemp("stub")
    outputs = [f"--python_out={folder}", f"--grpc_python_out={folder}"]
    command = [sys.executable, "-m", "grpc_tools.protoc", "-I.", *outputs, "holdfast/peer.proto"]
    subprocess.run(command, cwd=ROOT / "proto", check=True, timeout=60)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        return importlib.import_module("holdfast.peer_pb2_grpc")


class RawChannel:
    """Leaves out the serializers of `Raw`, as the file requires."""

    def __init__(self, channel):
        self.unary_unary = partial(self._bind, channel.unary_unary)
        self.stream_stream = partial(self._bind, channel.stream_stream)

    def _bind(self, bind, path, **options):
        is_raw = options["response_deserializer"](b"").DESCRIPTOR.name == "Raw"
        return bind(path) if is_raw else bind(path, **options)


def test_every_served_method_is_declared():
    service = peer_pb2.DESCRIPTOR.services_by_name["Peer"]
    declared = {f"/{service.full_name}/{method.name}" for method in service.methods}
    assert declared == {BEAT, *(SERVICE + kind for kind in STREAM_KINDS)}


@pytest.mark.parametrize("release", [None, OLDEST_PEER])
def test_a_generated_stub_calls_every_method(request, generated, release):
    pb = importlib.import_module("holdfast.peer_pb2")
    cluster = DevCluster(nodes=2, drives=1, HOLDFAST_WORKERS="1")
    request.addfinalizer(cluster.down)
    if release:
        cluster.programs[1] = unpack_release(release)
    callee, keys = cluster.name(1), ClusterKeys(CREDENTIALS.cluster_secret.encode())
    cluster.start(1)
    caller = {"node": cluster.name(2), "target": callee, "incarnation": 1}
    with grpc.insecure_channel(callee, [("grpc.enable_http_proxy", 0)]) as channel:
        stub = generated.PeerStub(RawChannel(channel))
        body = pb.Beat(**caller, sequence=1, proves_first=True).SerializeToString()
        sealed = pb.Sealed(body=body, macs=keys.sign_heartbeat(body))
        response = stub.beat(sealed, timeout=60, wait_for_ready=True)
        assert pb.Beat.FromString(response.body).node == callee

        def exchange(method, message):
            return next(method(iter([message.SerializeToString()]), timeout=60))

        hello = pb.Hello(**caller, protocol=1, lane="fast", nonce=bytes(16))
        hello.proofs.extend(build_hello_proofs(keys, hello))
        challenge = pb.Challenge.FromString(exchange(stub.frames, hello))
        assert challenge.node == callee and challenge.proofs
        for method in (stub.upload, stub.download):
            ending = pb.Ending.FromString(exchange(method, pb.Opening(session=bytes(16))))
            assert "session" in ending.detail
