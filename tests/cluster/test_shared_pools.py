"""Tests a real node whose log reader or token file hangs."""

from __future__ import annotations

import contextlib
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from node.base.limits import MIB
from tests.servers.holdfast import PROGRAM, Holdfast
from tests.servers.process import Servers, free_port, request, stop, until


@pytest.fixture
def servers():
    with Servers() as servers:
        yield servers


class NodeWithFullLogPipe(Holdfast):
    def start(self) -> None:
        unread, output = os.pipe()
        os.set_blocking(output, False)
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(output, bytes(4096))
        os.set_blocking(output, True)
        self.process = subprocess.Popen(
            [PROGRAM, "serve"],
            stdout=output,
            stderr=output,
            cwd=self.dir,
            env=self.servers.env | self.env,
        )
        os.close(output)
        self.servers.callback(stop, self.process)
        self.servers.callback(os.close, unread)
        until("the node", lambda: request("GET", f"{self.url}/health/ready/write").status == 200)


@pytest.mark.light
def test_a_node_starts_serves_and_stops_while_its_log_is_not_read(servers) -> None:
    node = NodeWithFullLogPipe(servers, HOLDFAST_WORKERS="2")
    node.s3.create_bucket(Bucket="photos")
    for _ in range(30):  # each is logged, and new connections reach both workers
        assert request("GET", f"{node.url}/photos/key").status == 403
    node.s3.put_object(Bucket="photos", Key="key", Body=b"data")
    until("the lines in memory", lambda: "AccessDenied" in node.command("logs"))
    node.process.terminate()
    assert node.process.wait(60) == 0


@pytest.mark.light
def test_a_hung_vault_token_file_takes_no_coding_thread(servers) -> None:
    (token := servers.dir / "token").write_text("token")
    vault = f"http://127.0.0.1:{free_port()}/v1/transit"
    node = Holdfast(servers, HOLDFAST_VAULT=vault, HOLDFAST_VAULT_TOKEN_FILE=token)
    node.s3.create_bucket(Bucket="photos")
    token.unlink()
    os.mkfifo(token)

    def put_encrypted(number: int) -> None:
        with pytest.raises(ClientError, match="Vault"):
            node.s3.put_object(
                Bucket="photos",
                Key=f"k{number}",
                ServerSideEncryption="aws:kms",
                SSEKMSKeyId=f"vault/k{number}",
            )

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(put_encrypted, range(8)))
    data = os.urandom(2 * MIB)
    node.s3.put_object(Bucket="photos", Key="plain", Body=data)
    assert node.s3.get_object(Bucket="photos", Key="plain")["Body"].read() == data
