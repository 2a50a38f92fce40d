"""Builds and runs the Docker image as processes, without a container engine. Needs root.

`Image.build` executes every instruction of the Dockerfile in an overlay of this machine's root file system, which
stands in for the base image. A `Container` is the image's entry point as process 1 of new mount, network, PID and host
name namespaces, so it has port 9000 to itself:

    def test_example(image, tmp_path):      # import the `image` fixture from this module
        with Container(image, ["serve", "/data"], volumes={"/data": NAMED}, env={...}) as container:
            container.wait_until_healthy()                  # the image's HEALTHCHECK
            container.exec("holdfast", "status")            # as `docker exec`
            container.beside(aws, "s3", "ls", AWS_...=...)  # a program of this machine in the container's network
            container.log()
"""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.servers.process import ROOT, START_S, until

BASE = "python:3.11-slim"
BASE_PATH = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
NAMED = "a named volume"  # which starts as a copy of the image's folder, including its owner
BUILD_S = 900
# The settings with which this machine reaches its package registries.
_REGISTRY_SETTINGS = re.compile(r"PIP_\w+|\w+_proxy|SSL_CERT_\w+|\w+_CA_BUNDLE", re.IGNORECASE)


@dataclass
class Stage:
    """One stage of the Dockerfile: the folder with its files, and its configuration."""

    layer: Path
    env: dict = field(default_factory=lambda: {"PATH": BASE_PATH})
    settings: dict = field(default_factory=lambda: {"WORKDIR": "/", "USER": "0"})


def read_instructions():
    lines = [line for line in (ROOT / "Dockerfile").read_text().splitlines() if line[:1] != "#"]
    text = "\n".join(lines).replace("\\\n", " ")
    return [tuple(line.split(None, 1)) for line in text.splitlines() if line]


def _mount_script(layer: Path, scratch: Path) -> str:
    """Returns shell commands that mount a root file system at `scratch`/root, with its changes in `layer`."""
    root = scratch / "root"
    return (
        f"mkdir -p {root} {scratch}/work\n"
        f"mount -t overlay overlay -o lowerdir=/,upperdir={layer},workdir={scratch}/work {root}\n"
        f"mount -t proc proc {root}/proc\n"
        f"mount --rbind /sys {root}/sys\n"
        f"mount --rbind /dev {root}/dev\n"
        f"mount -t tmpfs -o size=64m tmpfs {root}/dev/shm\n"
        f"[ ! -e /etc/resolv.conf ] || cat /etc/resolv.conf >{root}/etc/resolv.conf\n"
        f"cat /etc/hosts >{root}/etc/hosts\n"
    )


def _with_environment(env, workdir, command):
    return ["/usr/bin/env", "-i", "-C", workdir, *(f"{k}={v}" for k, v in env.items()), *command]


def _link_tree(source: Path, target: Path) -> None:
    subprocess.run(["cp", "-al", source, target], check=True, timeout=300)


class Image:
    """The stages of the Dockerfile by name. "default" is the last one."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.stages = folder, {}

    def build(self) -> None:
        """Reads the Dockerfile, and executes its steps unless another test process has done so."""
        built = self.folder / "built"
        execute = not built.exists()
        if execute:
            shutil.rmtree(self.folder, ignore_errors=True)
        for name, rest in read_instructions():
            if name == "FROM":
                stage = self._begin_stage(rest.split(), execute)
            elif name == "ENV":
                pairs = (word.split("=", 1) for word in shlex.split(rest))
                stage.env |= {k: v.replace("$PATH", stage.env["PATH"]) for k, v in pairs}
            elif name == "RUN" and execute:
                self._run(stage, rest)
            elif name == "COPY" and execute:
                self._copy(stage, rest.split())
            else:
                stage.settings[name] = rest
        built.touch()

    def _begin_stage(self, words, execute) -> Stage:
        name = words[2] if len(words) > 2 else "default"
        stage = self.stages[name] = Stage(self.folder / name)
        if words[0] != BASE:
            parent = self.stages[words[0]]
            stage.env, stage.settings = dict(parent.env), dict(parent.settings)
            if execute:
                _link_tree(parent.layer, stage.layer)
        elif execute:
            stage.layer.mkdir(parents=True)
            stage.layer.chmod(0o755)
            self._run(stage, "/usr/bin/python3 -m venv /usr/local")  # `python` and `pip`
        return stage

    def _run(self, stage: Stage, command: str) -> None:
        registries = {k: v for k, v in os.environ.items() if _REGISTRY_SETTINGS.fullmatch(k)}
        env = {"HOME": "/root", "DEBIAN_FRONTEND": "noninteractive"} | registries | stage.env
        workdir = shlex.quote(stage.settings["WORKDIR"])
        script = f"mkdir -p {workdir} && cd {workdir} && {command}"
        with tempfile.TemporaryDirectory(dir=self.folder) as scratch:
            setup = _mount_script(stage.layer, Path(scratch)) + f'exec chroot {scratch}/root "$@"'
            done = subprocess.run(
                ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec", setup, "-",
                 *_with_environment(env, "/", ["sh", "-c", script])],
                stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=BUILD_S,
            )  # fmt: skip
        assert done.returncode == 0, f"RUN {command}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"

    def _copy(self, stage: Stage, words) -> None:
        source = ROOT
        if words[0].startswith("--from="):
            source = self.stages[words.pop(0).removeprefix("--from=")].layer
        *names, target = words
        destination = stage.layer / os.path.join(stage.settings["WORKDIR"], target).lstrip("/")
        destination.mkdir(parents=True, exist_ok=True)
        # The build context has no bytecode (.dockerignore), but a stage does.
        ignore = shutil.ignore_patterns("__pycache__") if source == ROOT else None
        for name in names:
            path = source / name.lstrip("/")
            if path.is_dir():
                shutil.copytree(path, destination, True, ignore, dirs_exist_ok=True)
            else:
                shutil.copy(path, destination)


@pytest.fixture(scope="session")
def image(tmp_path_factory) -> Image:
    """The image, which is built once for all processes of a test run. A module that uses it needs a long timeout."""
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("running the image as processes requires root and unshare")
    run = tmp_path_factory.getbasetemp()
    run = run.parent if "PYTEST_XDIST_WORKER" in os.environ else run
    built = Image(run / "image")
    with (run / "image.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        built.build()
    return built


class Container(contextlib.ExitStack):
    """A running container. `volumes` maps a path in it to NAMED, or to a file or folder of this machine."""

    _numbers = itertools.count()

    def __init__(
        self,
        image: Image,
        command=None,
        *,
        target="default",
        entrypoint=None,
        env=None,
        volumes=None,
        hostname="container",
        hosts=None,
    ) -> None:
        super().__init__()
        self.stage = image.stages[target]
        self.dir = image.folder.with_name(f"container-{os.getpid()}-{next(self._numbers)}")
        self.dir.mkdir()
        self.callback(shutil.rmtree, self.dir, ignore_errors=True)
        self.env, self.user = self.stage.env | dict(env or {}), self.stage.settings["USER"]
        _link_tree(self.stage.layer, self.dir / "layer")
        (self.dir / "layer/etc/hosts").unlink()  # a hard link to the image's file
        (self.dir / "layer/etc/resolv.conf").unlink(missing_ok=True)
        if command is None:
            command = [] if entrypoint else json.loads(self.stage.settings["CMD"])
        self.argv = [*(entrypoint or json.loads(self.stage.settings["ENTRYPOINT"])), *command]
        root = self.dir / "root"
        lines = [f"hostname {hostname}", "ip link set lo up"]
        lines += [f"echo {ip} {name} >>{root}/etc/hosts" for name, ip in (hosts or {}).items()]
        for number, (path, source) in enumerate((volumes or {}).items()):
            mount_point = Path(f"{root}{path}")
            if source is NAMED:
                source = self.dir / f"volume{number}"
                lines.append(f"mkdir -p {mount_point}; cp -a {mount_point} {source}")
            elif Path(source).is_file():
                lines.append(f"mkdir -p {mount_point.parent}; touch {mount_point}")
            else:
                lines.append(f"mkdir -p {mount_point} {source}")
            lines.append(f"mount --bind {source} {mount_point}")
        lines.append(f'exec chroot --userspec={self.user}:{self.user} {root} "$@"')
        self._script = _mount_script(self.dir / "layer", self.dir) + "\n".join(lines)
        self._start()

    def _start(self) -> None:
        namespaces = ["--mount", "--net", "--uts", "--ipc", "--pid", "--fork", "--kill-child"]
        with (self.dir / "log").open("ab") as log:
            self.process = subprocess.Popen(
                ["unshare", *namespaces, "sh", "-ec", self._script, "-", *self._inside(self.argv)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.callback(self.process.wait, 60)
        self.callback(self.process.kill)

    def _inside(self, command):
        return _with_environment(self.env, self.stage.settings["WORKDIR"], command)

    @property
    def pid(self) -> int:
        """The container's process 1, once it has entered the image."""

        def find():
            assert self.process.poll() is None, f"the container exited:\n{self.log()[-3000:]}"
            task = self.process.pid
            children = Path(f"/proc/{task}/task/{task}/children").read_text().split()
            return (
                children and Path(f"/proc/{children[0]}/root/opt/holdfast").exists() and children[0]
            )

        return int(until("the container to start", find))

    def exec(self, *command, code=0) -> subprocess.CompletedProcess[str]:
        """Runs a command in the container, with its user and environment."""
        user = ["--setuid", self.user, "--setgid", self.user]
        enter = ["--mount", "--net", "--uts", "--ipc", "--pid", "--root", "--wd", *user]
        return self._enter(enter, self._inside(command), None, code)

    def beside(self, *command, code=0, **env) -> subprocess.CompletedProcess[str]:
        """Runs a program of this machine in the container's network, where the node is at 127.0.0.1."""
        defaults = {
            "PATH": os.environ["PATH"],
            "HOME": self.dir,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        return self._enter(
            ["--net"], command, {k: str(v) for k, v in (defaults | env).items()}, code
        )

    def _enter(self, options, command, env, code):
        done = subprocess.run(
            ["nsenter", "--target", str(self.pid), *options, *map(str, command)],
            stdin=subprocess.DEVNULL, capture_output=True, text=True, env=env, timeout=START_S,
        )  # fmt: skip
        assert code in (None, done.returncode), f"{command}\n{done.stdout}{done.stderr}"
        return done

    def wait_until_healthy(self, *check) -> None:
        """Repeats a health check, by default the image's, until it passes."""
        check = check or json.loads(self.stage.settings["HEALTHCHECK"].partition("CMD ")[2])
        try:
            until(" ".join(check), lambda: self.exec(*check, code=None).returncode == 0)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.log()[-3000:]}") from None

    def wait_for_exit(self) -> int:
        return self.process.wait(START_S)

    def stop(self) -> int:
        """Sends the image's stop signal, and returns the exit code."""
        os.kill(self.pid, signal.Signals[self.stage.settings["STOPSIGNAL"]])
        return self.wait_for_exit()

    def log(self) -> str:
        return (self.dir / "log").read_text()
