"""The systemd unit of docs/DEPLOYMENT.md: systemd understands it, and it fits the program's exit codes."""

from __future__ import annotations

import configparser
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from tests.unit import documents
from tests.unit.test_cli import holdfast


def unit() -> str:
    (text,) = [
        b.text
        for b in documents.blocks(documents.read("docs/DEPLOYMENT.md"))
        if b.language == "ini"
    ]
    return text


def settings() -> configparser.ConfigParser:
    parser = configparser.ConfigParser(interpolation=None)
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read_string(unit())
    return parser


def test_systemd_understands_it(tmp_path: Path) -> None:
    if shutil.which("systemd-analyze") is None:
        pytest.skip("no systemd here")
    file = tmp_path / "holdfast.service"
    # Neither the program nor the user is on this machine.
    text = (
        unit()
        .replace("/opt/holdfast/bin/holdfast", "/bin/true")
        .replace("User=holdfast", "User=root")
    )
    file.write_text(text + "\n")
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(file)],
        capture_output=True,
        text=True,
        timeout=60,
    )
    about_us = [line for line in done.stderr.splitlines() if "holdfast.service" in line]
    assert (done.returncode, about_us) == (0, []), done.stderr


def test_it_starts_again_however_often_the_node_ends() -> None:
    found = settings()
    assert found["Unit"]["StartLimitIntervalSec"] == "0"
    assert found["Service"]["Restart"] == "on-failure"
    assert found["Service"]["RestartPreventExitStatus"] == "2"


def test_a_busy_port_is_no_wrong_configuration(tmp_path: Path) -> None:
    """Only the latter keeps systemd from starting the node again."""
    base = {
        "HOLDFAST_VOLUMES": f"{tmp_path}/disk{{1...2}}",
        "HOLDFAST_ROOT_USER": "admin",
        "HOLDFAST_ROOT_PASSWORD": "long-enough",
        "HOLDFAST_CONSOLE_LISTEN": "127.0.0.1:1",
    }
    for number in (1, 2):
        (tmp_path / f"disk{number}").mkdir()
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        holder.listen()
        address = f"127.0.0.1:{holder.getsockname()[1]}"
        busy = holdfast("serve", **base, HOLDFAST_S3_LISTEN=address)
    assert "cannot listen" in busy.stderr and busy.returncode == 1, busy.stderr
    assert holdfast("serve", **base, HOLDFAST_S3_LISTEN="nowhere").returncode == 2
