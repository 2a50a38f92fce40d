"""Installs Holdfast in each documented way, and runs the installed program: .deb, .rpm, pip, uv and pipx."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.dev_cluster import DevCluster
from tests.servers.certificates import Certificates
from tests.servers.holdfast import PASSWORD, ROOT_SETTINGS, USER
from tests.servers.process import (
    Servers,
    aws_client,
    find_program,
    find_system_program,
    free_port,
    request,
)
from tests.servers.systemd import Systemd
from tests.unit.project import documents
from tests.unit.project.documents import ROOT

pytestmark = pytest.mark.timeout(900)
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
MANUAL = ("docs/start/install.md", "docs/deploy/cluster.md")
# Compiling every dependency and compressing well would double the time of these tests.
QUICKLY = {"PIP_COMPILE": "false", "DPKG_DEB_COMPRESSOR_LEVEL": "1"}


@pytest.fixture(scope="module")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the repository, because a build writes into its source tree."""
    folder = tmp_path_factory.mktemp("checkout") / "holdfast"
    generated = ("var", "build", "dist", "data", "tests")

    def ignore(parent: str, names: list[str]) -> set[str]:
        patterns = (".*", "__pycache__", "*.egg-info", *(generated if parent == str(ROOT) else ()))
        return shutil.ignore_patterns(*patterns)(parent, names)

    shutil.copytree(ROOT, folder, symlinks=True, ignore=ignore)
    shutil.copy(ROOT / ".python-version", folder)
    (folder / ".venv").symlink_to(sys.prefix)
    return folder


def build(checkout: Path, *command: str | Path, **variables: str) -> None:
    environ = {**os.environ, **QUICKLY, **variables}
    subprocess.run(command, cwd=checkout, env=environ, check=True, timeout=800)


@pytest.fixture(scope="module")
def packages(checkout: Path) -> Path:
    build(checkout, "scripts/packages.sh")
    return checkout / "dist"


def start_and_use(servers: Servers, command: list[str | Path]) -> str:
    """Starts a node, checks that it stores an object and serves its console, and returns its URL."""
    port = free_port(3)
    url = f"http://127.0.0.1:{port}"
    process = servers.start(
        "node",
        command,
        **ROOT_SETTINGS,
        HOLDFAST_S3_LISTEN=f"127.0.0.1:{port}",
        HOLDFAST_CONSOLE_LISTEN=f"127.0.0.1:{port + 1}",
        HOLDFAST_WORKERS=1,
        HOLDFAST_DRIVE_RESERVE="100MiB",
    )
    servers.callback(process.kill)  # unshare ignores SIGTERM
    servers.wait("node", process, lambda: request("GET", f"{url}/health/ready/write").status == 200)
    s3, data = aws_client("s3", url, (USER, PASSWORD)), b"installed" * 200_000
    s3.create_bucket(Bucket="installed")
    s3.put_object(Bucket="installed", Key="k", Body=data)
    assert s3.get_object(Bucket="installed", Key="k")["Body"].read() == data
    for page in ("login", "static/console.css"):
        assert request("GET", f"http://127.0.0.1:{port + 1}/{page}").status == 200
    return url


class Overlay:
    """Runs shell scripts in their own namespaces on an overlay of the root file system, which keeps their changes."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        for name in ("upper", "work", "root"):
            (directory / name).mkdir()

    def command(self, script: str) -> list[str | Path]:
        folder = self.directory
        mount = (
            f"mount -t overlay overlay -o lowerdir=/,upperdir={folder}/upper,workdir={folder}/work {folder}/root && "
            f"mount -t proc proc {folder}/root/proc && mount --rbind /dev {folder}/root/dev && "
            f"exec chroot {folder}/root sh -ec"
        )
        return [
            "unshare",
            "--mount",
            "--pid",
            "--kill-child",
            "sh",
            "-c",
            f'{mount} "$1"',
            "-",
            script,
        ]

    def run(self, script: str) -> str:
        done = subprocess.run(
            self.command(script),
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


LIST_AUTHORITIES = "import ssl; print(ssl.create_default_context().get_ca_certs())"
CHECKS = """
holdfast --version
holdfast export alerts | head -c 100
bash -ec '. /usr/share/bash-completion/completions/holdfast; complete -p holdfast'
test -s /opt/holdfast/share/licenses/python/LICENSE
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
    names = {each["name"] for each in sbom["components"]}
    assert {"holdfast", "rocksdict", "zfec"} <= names
    assert {"python", "openssl"} <= names and "readline" not in names  # which is under the GPL
    assert {"aiokafka", "aiormq", "nats-py", "paho-mqtt", "redis"} <= names
    assert not Path("/opt/holdfast/share/sbom.cdx.json").exists()
    as_its_user = "setpriv --reuid holdfast --regid holdfast --clear-groups"
    serve = f"mount -t tmpfs data /mnt; {as_its_user} /usr/bin/holdfast serve /mnt/data & wait $!"
    with Servers() as servers:
        start_and_use(servers, overlay.command(serve))


def test_deb_installs_program_unit_and_user(
    packages: Path, overlay: Overlay, tmp_path: Path
) -> None:
    (package,) = packages.glob("*.deb")
    check_installation(overlay, f"dpkg --install {package} >&2")
    # The included Python must trust a CA that the owner adds to the system.
    overlay.run(f"cat {Certificates(tmp_path).ca} >>/etc/ssl/certs/ca-certificates.crt")
    assert "test CA" in overlay.run(f"/opt/holdfast/bin/python -c '{LIST_AUTHORITIES}'")
    overlay.run("holdfast --version && dpkg --purge holdfast && test ! -e /opt/holdfast")


def test_systemd_runs_a_node_of_a_cluster(packages: Path) -> None:
    """Node 3 is the package's program under its unchanged unit."""
    cluster = DevCluster(nodes=3, drives=1)
    volumes = cluster.volumes().replace(str(cluster.drive(3, 1)), "/data/disk1")
    cluster.settings["HOLDFAST_VOLUMES"] = volumes
    with cluster.servers as servers:
        root, files = servers.dir / "root", servers.dir / "package"
        servers.run(["dpkg-deb", "--extract", *packages.glob("*.deb"), files])
        root.mkdir()
        for name in ("opt", "etc"):
            (files / name).rename(root / name)
        settings = {**cluster.members[2].environment, **cluster.settings}
        lines = [f"{name}={value}\n" for name, value in settings.items()]
        (root / "etc/holdfast/holdfast.env").write_text("".join(lines))
        systemd = Systemd(servers, root)
        shutil.copy(*files.rglob("holdfast.service"), root / "etc/systemd/system")
        systemd.run((ROOT / "deploy/packages/after-install.sh").read_text())
        systemd.run("install -d -o holdfast /data/disk1; systemctl enable --now holdfast")
        for node in (1, 2):
            cluster.start(node)

        def show(name: str) -> str:
            return systemd.run(f"systemctl show --value --property={name} holdfast")

        def wait_in_service() -> None:
            cluster.until(lambda: cluster.ready(3), "node 3")
            cluster.until(lambda: cluster.ready(3, "cluster?maintenance=true"), "its peers")

        wait_in_service()
        data = os.urandom(1_000_000)
        cluster.client(3).create_bucket(Bucket="served")
        cluster.client(3).put_object(Bucket="served", Key="k", Body=data)
        systemd.run("systemctl kill --signal=KILL holdfast")
        cluster.until(lambda: show("NRestarts") == "1", "the restart after a crash")
        wait_in_service()
        systemd.run("systemctl restart holdfast")
        wait_in_service()
        assert cluster.client(3).get_object(Bucket="served", Key="k")["Body"].read() == data

        cluster.command("node", "stop", cluster.name(3), "--force", node=3)
        cluster.until(lambda: show("ActiveState") == "inactive", "the node to stay stopped")
        systemd.run("echo HOLDFAST_PARITY=x >>/etc/holdfast/holdfast.env; systemctl start holdfast")
        cluster.until(lambda: show("ActiveState") == "failed", "an invalid setting to be final")
        assert "HOLDFAST_PARITY" in systemd.run("journalctl --sync; journalctl --unit=holdfast")


@pytest.mark.full  # in CI: the .deb, which has the same files and scripts
def test_rpm_installs_program_unit_and_user(packages: Path, overlay: Overlay) -> None:
    find_system_program("rpmbuild")
    (package,) = packages.glob("*.rpm")
    check_installation(overlay, f"rpm --install --nodeps {package} >&2")
    overlay.run("rpm --erase --nodeps holdfast && test ! -e /opt/holdfast/bin")


def documented_arguments(program: str) -> list[str]:
    """Returns the arguments of the manual's command that installs Holdfast with this program."""
    lines = "".join(map(documents.read_document, MANUAL)).splitlines()
    (line,) = (each for each in lines if each.startswith(f"{program} ") and " install " in each)
    return shlex.split(line, comments=True)[1:]


@pytest.mark.full  # the packages and the image are installed by pip too
def test_node_from_pip(checkout: Path) -> None:
    with Servers() as servers:
        home = servers.dir / "opt"
        build(checkout, sys.executable, "-m", "venv", home)
        build(checkout, home / "bin/pip", *documented_arguments("/opt/holdfast/bin/pip"))
        start_and_use(servers, [home / "bin/holdfast", "serve", "disk{1...4}"])


@pytest.mark.full  # in CI: the .deb and the image, which install the same wheel
@pytest.mark.parametrize("tool", ["uv", "pipx"])
def test_cli_from_a_tool_operates_a_node(tool: str, checkout: Path) -> None:
    with Servers() as servers:
        places = dict.fromkeys(("UV_TOOL_BIN_DIR", "PIPX_BIN_DIR"), str(servers.dir / "bin"))
        places |= {
            name: str(servers.dir / name) for name in ("UV_TOOL_DIR", "PIPX_HOME", "PIPX_MAN_DIR")
        }
        build(
            checkout,
            find_program(tool),
            *documented_arguments(tool),
            UV_PYTHON_DOWNLOADS="never",
            **places,
        )
        program = servers.dir / "bin/holdfast"
        assert (
            servers.run([program, "export", "alerts"]).stdout == (ROOT / "alerts.yml").read_text()
        )
        url = start_and_use(servers, [program, "serve", "data"])
        listed = servers.run([program, "bucket", "list"], HOLDFAST_ENDPOINT=url, **ROOT_SETTINGS)
        assert "installed" in listed.stdout
