"""The systemd unit allows the manual's drive paths, and the remedy for any other path works."""

from __future__ import annotations

import re
from pathlib import Path
from unittest.mock import Mock

import pytest

from node.base.errors import ClientError
from node.runtime.system.folder_inspection import inspect_folder
from node.runtime.system.service_sandbox import explain_sandbox
from tests.servers.process import Servers
from tests.servers.systemd import Systemd

UNIT = Path(__file__).parents[2] / "deploy/packages/holdfast.service"


@pytest.fixture(autouse=True)
def in_a_service(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("INVOCATION_ID", "1")


def test_drive_add_names_the_sandbox(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.statvfs", lambda _: Mock(f_flag=1))
    for path, setting in ((tmp_path, "ReadWritePaths"), ("/home/no one/b", "ProtectHome")):
        with pytest.raises(ClientError, match=setting):
            inspect_folder(str(path), [])


@pytest.mark.full
def test_unit_can_write_to_drives() -> None:
    with Servers() as servers:
        systemd = Systemd(servers, root := servers.dir / "root")

        def can_write(path: str, *lines: str) -> bool:
            probe = (
                "Type=oneshot",
                "User=",
                "EnvironmentFile=",
                "ExecStart=",
                f'ExecStart=-touch "{path}/f"',
            )
            text = "\n".join((UNIT.read_text(), "[Service]", *probe, *lines, ""))
            (root / "etc/systemd/system/holdfast.service").write_text(text)
            systemd.run(
                f"mkdir -p /data '{path}'; systemctl daemon-reload; systemctl start holdfast"
            )
            return systemd.run(f"ls '{path}'") == "f"

        assert can_write("/mnt/b")
        for path in ("/tank/my disk", "/home/me/b"):
            assert not can_write(path)
            assert can_write(
                path, *re.findall(r"`(\w+=.*?)`", explain_sandbox(path, is_read_only=True))
            )
