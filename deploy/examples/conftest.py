"""pytest fixtures that run one Holdfast node; see docs/deploy/recipes.md."""

import os
import socket
import subprocess
import time
from urllib.request import urlopen

import boto3
import pytest

USER, PASSWORD = "test-user", "test-password"


@pytest.fixture(scope="session")
def s3_endpoint(tmp_path_factory):
    """Runs one node for the whole session, and yields its URL."""
    with socket.create_server(("127.0.0.1", 0)) as a, socket.create_server(("127.0.0.1", 0)) as b:
        s3, console = (f"127.0.0.1:{each.getsockname()[1]}" for each in (a, b))
    folder = tmp_path_factory.mktemp("holdfast")
    command = ["holdfast", "serve", folder / "data", "--s3-listen", s3, "--console-listen", console]
    settings = {
        "PATH": os.environ["PATH"],
        "HOLDFAST_ROOT_USER": USER,
        "HOLDFAST_ROOT_PASSWORD": PASSWORD,
        "HOLDFAST_WORKERS": "1",
        "HOLDFAST_DRIVE_RESERVE": "100MiB",  # accept writes on a nearly full disk
    }
    with (folder / "log").open("w") as log:
        node = subprocess.Popen(command, env=settings, stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + 60
        while not accepts_writes(f"http://{s3}"):
            if node.poll() is not None or time.monotonic() > deadline:
                pytest.fail(f"Holdfast did not start:\n{(folder / 'log').read_text()}")
            time.sleep(0.1)
        yield f"http://{s3}"
    finally:
        node.terminate()
        node.wait(60)


def accepts_writes(endpoint):
    try:
        with urlopen(f"{endpoint}/health/ready/write", timeout=5):
            return True
    except OSError:
        return False


@pytest.fixture
def s3(s3_endpoint):
    return boto3.client(
        "s3",
        endpoint_url=s3_endpoint,
        aws_access_key_id=USER,
        aws_secret_access_key=PASSWORD,
        region_name="us-east-1",
    )
