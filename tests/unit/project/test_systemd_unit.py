"""Tests that the systemd unit matches the program's exit codes."""

from __future__ import annotations

import configparser
import socket
from pathlib import Path

from chaos.environments import find_free_port
from tests.unit.cli.commands import holdfast
from tests.unit.project.deployment_files import unit


def settings() -> configparser.ConfigParser:
    parser = configparser.ConfigParser(interpolation=None)
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read_string(unit())
    return parser


def test_unit_restarts_without_limit_except_on_configuration_errors() -> None:
    found = settings()
    assert found["Unit"]["StartLimitIntervalSec"] == "0"
    assert found["Service"]["Restart"] == "on-failure"
    assert found["Service"]["RestartPreventExitStatus"] == "2"


def test_busy_port_and_configuration_error_have_different_exit_codes(tmp_path: Path) -> None:
    """Only a configuration error prevents systemd from restarting the node."""
    base = {
        "HOLDFAST_VOLUMES": f"{tmp_path}/disk{{1...2}}",
        "HOLDFAST_ROOT_USER": "admin",
        "HOLDFAST_ROOT_PASSWORD": "long-enough",
        "HOLDFAST_CONSOLE_LISTEN": f"127.0.0.1:{find_free_port()}",
        "HOLDFAST_PEER_LISTEN": f"127.0.0.1:{find_free_port()}",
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
