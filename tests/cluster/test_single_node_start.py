"""Starts `holdfast serve FOLDER` as a new user would, on a terminal and under a service manager."""

from __future__ import annotations

import json
import os
import pty
import re
import resource
import signal
import subprocess
import sys

import pytest
from botocore.exceptions import ClientError

from node.base.errors import ConfigError
from node.cli.client import load_client_config
from tests.servers.holdfast import PROGRAM, Holdfast
from tests.servers.process import Servers, aws_client, free_port, request, stop, until


@pytest.fixture
def servers():
    with Servers() as started:
        yield started


def start_on_a_terminal(servers, *arguments):
    """Returns the process, and its output up to the end of the banner."""
    screen, terminal = pty.openpty()
    servers.callback(os.close, screen)
    process = subprocess.Popen(
        [PROGRAM, "serve", *arguments],
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        cwd=servers.dir,
        env=servers.env,
    )
    servers.callback(stop, process)
    os.close(terminal)
    os.set_blocking(screen, False)
    output = bytearray()

    def has_banner():
        assert process.poll() is None, output.decode()
        output.extend(os.read(screen, 65536))
        return b"hello.txt" in output

    until("the banner", has_banner)
    return process, output.decode().replace("\r\n", "\n")


def paste_example(servers, banner):
    """Runs the banner's shell lines, with `aws` replaced by a function, and returns a client for what they export."""
    example = banner.partition("as the root user:\n")[2].split("\n\n")[0]
    stand_in = "aws() { printenv AWS_ENDPOINT_URL AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY; }\n"
    url, *keys = servers.run(["bash", "-ec", stand_in + example]).stdout.split()[:3]
    return aws_client("s3", url, keys), keys[1]


@pytest.mark.light
def test_the_banners_example_works_at_the_first_start_and_after_a_crash(servers):
    arguments = ["my data/disk{1...4}", "--s3-listen", f"127.0.0.1:{free_port(2)}"]
    process, output = start_on_a_terminal(servers, *arguments)
    assert re.search(r"^\d\d:\d\d:\d\d info +node serving ", output, re.M) and '{"' not in output
    assert request("GET", re.search(r"Console +(\S+)", output)[1] + "/login").status == 200
    s3, password = paste_example(servers, output)
    s3.create_bucket(Bucket="demo")
    s3.put_object(Bucket="demo", Key="hello", Body=b"hello")
    process.kill()
    process.wait(60)

    process, output = start_on_a_terminal(servers, *arguments)
    assert password not in output
    s3, _ = paste_example(servers, output)
    assert s3.get_object(Bucket="demo", Key="hello")["Body"].read() == b"hello"
    process.send_signal(signal.SIGINT)
    assert process.wait(60) == 0


@pytest.mark.light
def test_json_logs_show_the_credentials_once_and_the_password_can_be_changed(servers):
    port = free_port(2)
    url = f"http://127.0.0.1:{port}"

    def start(name, last_event, **env):
        command = [PROGRAM, "serve", "data", "--s3-listen", f"127.0.0.1:{port}", "--workers", "2"]
        process = servers.start(name, command, **env)
        servers.wait(name, process, lambda: re.search(f"{last_event}.*\n", servers.log(name)))
        return process

    process = start("first", "credentials generated")
    lines = [json.loads(line) for line in servers.log("first").splitlines()]
    (shown,) = (line for line in lines if "root_password" in line)
    generated = shown["root_user"], shown["root_password"]
    iam = aws_client("iam", url, generated)
    iam.create_user(UserName="alice")
    stop(process)

    own = {"HOLDFAST_ROOT_USER": "operator", "HOLDFAST_ROOT_PASSWORD": "operator-password"}
    start("second", "node ready", **own)
    assert generated[1] not in servers.log("second")
    users = aws_client("iam", url, tuple(own.values())).list_users()["Users"]
    assert [user["UserName"] for user in users] == ["alice"]
    with pytest.raises(ClientError, match="Invalid"):
        iam.list_users()


@pytest.mark.light
def test_commands_find_generated_credentials_only_for_their_running_node(servers):
    port = free_port(3)
    url, elsewhere = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 2}"
    listen = f"127.0.0.1:{port}"
    process, output = start_on_a_terminal(servers, "disk{1...2}", "--s3-listen", listen)
    s3, password = paste_example(servers, output)
    servers.run([PROGRAM, "bucket", "create", "found", "--endpoint", url])
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["found"]
    # The command polls the node while it is down, when the credentials cannot be found.
    servers.run([PROGRAM, "node", "restart", "--all", "--force", "--endpoint", url])

    (servers.dir / "disk1" / "holdfast.env").unlink()
    found = load_client_config({}, endpoint=f"http://localhost:{port}")
    assert (found.s3, found.password.value) == (url, password)

    def assert_not_found(reason, environ, endpoint=url, console=None):
        with pytest.raises(ConfigError, match=reason):
            load_client_config(environ, endpoint=endpoint, console=console)

    assert_not_found("no node is running", {}, endpoint=elsewhere, console=found.console)
    assert_not_found("needs credentials", {}, console=elsewhere)
    assert_not_found("HOLDFAST_ROOT_PASSWORD is not set", {"HOLDFAST_ROOT_USER": "alice"})
    assert_not_found("cannot be read", {"HOLDFAST_ROOT_USER_FILE": str(servers.dir / "missing")})
    assert_not_found("did you mean", {"HOLDFAST_ROOT_USR": "alice"})
    if os.geteuid() == 0:
        as_nobody = (
            "import os; from node.app.launch.local_node import find_node_by_port as find; "
            f"os.setuid(65534); print(find({port}, 60).read_credentials())"
        )
        assert servers.run([sys.executable, "-c", as_nobody]).stdout == "None\n"
    process.kill()
    process.wait(60)
    assert_not_found("no node is running", {})


@pytest.mark.light
def test_a_crash_in_a_library_leaves_a_traceback(servers):
    node = Holdfast(servers, drives=1)
    resource.prlimit(node.process.pid, resource.RLIMIT_CORE, (0, 0))
    node.process.send_signal(signal.SIGSEGV)
    assert node.process.wait(60) == -signal.SIGSEGV
    assert "Fatal Python error" in node.log() and "run_event_loop" in node.log()
