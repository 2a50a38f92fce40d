"""Builds the .deb and the .rpm and installs them in an overlay; also installs with uv and pipx."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.compat.client_installer import install_pypi
from tests.unit.project import documents
from tests.unit.project.documents import ROOT

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("packages")
    subprocess.run([ROOT / "scripts/packages.sh", folder], check=True, timeout=800)
    return folder


class Overlay:
    """Runs shell scripts in their own namespaces on an overlay of the root file system, which keeps their changes."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        for name in ("upper", "work", "root"):
            (directory / name).mkdir()

    def run(self, script: str) -> str:
        folder = self.directory
        mount = (
            f"mount -t overlay overlay -o lowerdir=/,upperdir={folder}/upper,workdir={folder}/work {folder}/root && "
            f"mount -t proc proc {folder}/root/proc && mount --rbind /dev {folder}/root/dev && "
            f"exec chroot {folder}/root sh -ec"
        )
        done = subprocess.run(
            ["unshare", "--mount", "--pid", "--fork", "sh", "-c", f'{mount} "$1"', "-", script],
            capture_output=True,
            text=True,
            timeout=300,
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"},
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


@pytest.fixture
def overlay(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Overlay]:
    """The temporary folder must not itself be on an overlay file system."""
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("mounting an overlay requires root and unshare")
    folder = tmp_path_factory.mktemp("overlay")
    yield Overlay(folder)
    shutil.rmtree(folder, ignore_errors=True)


CHECKS = """
holdfast --version
holdfast export alerts | head -c 100
bash -ec '. /usr/share/bash-completion/completions/holdfast; complete -p holdfast'
test -s /usr/share/fish/vendor_completions.d/holdfast.fish
grep -q "^#compdef holdfast" /usr/share/zsh/*/_holdfast
grep -q "^holdfast:" /etc/passwd
test "$(stat -c %a%U /etc/holdfast/holdfast.env)" = 600root
cat /opt/holdfast/share/sbom.cdx.json
"""


def check_installation(overlay: Overlay, install: str) -> None:
    output = overlay.run(install + CHECKS)
    assert f"holdfast {VERSION}" in output
    sbom = json.loads(output[output.index("{\n") :])
    assert {"holdfast", "rocksdict", "zfec"} <= {each["name"] for each in sbom["components"]}
    assert not Path("/opt/holdfast/share/sbom.cdx.json").exists()


def test_deb_installs_program_unit_and_user(packages: Path, overlay: Overlay) -> None:
    (package,) = packages.glob("*.deb")
    # Its Python is that of the package's dependency, which dpkg may not know of here.
    check_installation(overlay, f"dpkg --install --force-depends {package} >&2")
    overlay.run(
        "holdfast --version && dpkg --purge --force-depends holdfast && test ! -e /opt/holdfast/bin"
    )


def test_rpm_installs_program_unit_and_user(packages: Path, overlay: Overlay) -> None:
    found = list(packages.glob("*.rpm"))
    if not found:
        pytest.skip("no rpmbuild here")
    check_installation(overlay, f"rpm --install --nodeps {found[0]} >&2")
    overlay.run("rpm --erase --nodeps holdfast && test ! -e /opt/holdfast/bin")


@pytest.mark.parametrize("tool", ["uv", "pipx"])
def test_installs_with_uv_and_pipx(tool: str, tmp_path: Path) -> None:
    program = install_pypi(tool, tool) / tool
    words = {
        "uv": ["tool", "install", "--constraints", "constraints.txt", "."],
        "pipx": ["install", "--pip-args=--constraint constraints.txt", "."],
    }
    line = f"{tool} {' '.join(words[tool])}".replace(
        "=--constraint constraints.txt", "='--constraint constraints.txt'"
    )
    assert line in documents.read_document("docs/deploy/cluster.md")
    places = ("UV_TOOL_DIR", "UV_TOOL_BIN_DIR", "PIPX_HOME", "PIPX_BIN_DIR", "PIPX_MAN_DIR")
    environ = {**os.environ, **{name: str(tmp_path / name) for name in places}}
    subprocess.run([program, *words[tool]], cwd=ROOT, env=environ, check=True, timeout=600)
    installed = tmp_path / ("UV_TOOL_BIN_DIR" if tool == "uv" else "PIPX_BIN_DIR") / "holdfast"
    alerts = subprocess.run([installed, "export", "alerts"], capture_output=True, check=True)
    assert alerts.stdout == (ROOT / "alerts.yml").read_bytes()
