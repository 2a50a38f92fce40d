"""Stands in for the kubelet in one namespace: runs the API server's pods as processes, and reports their status.

Volumes become folders, and Services become ports on loopback. Images, users and resource limits are ignored.
"""

from __future__ import annotations

import base64
import contextlib
import re
import shutil
import sys
import threading
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.servers.kubernetes import Kubernetes
from tests.servers.process import PROGRAM, Process, find_program, free_port, request, stop, until

_NAME = "app.kubernetes.io/name"
Resource = dict[str, Any]


class _NotYet(Exception):
    """A pod needs a Secret, a key or a claim that does not exist."""


@dataclass
class _Container:
    pod: Resource
    process: Process
    env: dict[str, str]
    state: str = "starting"


class Kubelet(contextlib.AbstractContextManager):
    def __init__(self, kube: Kubernetes, namespace: str) -> None:
        self.kube, self.servers, self.namespace = kube, kube.servers, namespace
        self.dir = kube.dir / namespace
        self.logs: dict[str, str] = {}  # by pod name, of the pods that have ended
        self._ports: dict[str, int] = defaultdict(lambda: free_port(2))  # by the pods' name label
        self._containers: dict[str, _Container] = {}
        self._ending, self._error = threading.Event(), None
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        self._thread.join(60)
        for container in self._containers.values():
            stop(container.process)
        if self._error:
            raise self._error

    def locate_claim(self, name: str) -> Path:
        """Returns the claim's folder. A claim that was deleted and created again has an empty one."""
        uid = self._get("persistentvolumeclaims")[name]["metadata"]["uid"]
        (folder := self.dir / uid).mkdir(parents=True, exist_ok=True)
        return folder

    def find_port(self, service: str) -> int:
        """Returns the S3 port of the pod behind a Service. The console has the next one."""
        return self._ports[self._get("services")[service]["spec"]["selector"][_NAME]]

    def exec(self, pod: str, *words: str, code: int | None = 0) -> str:
        env = self._find(pod).env
        done = self.servers.run([self._locate_program(words[0]), *words[1:]], code=code, **env)
        return done.stdout + done.stderr

    def wait_until_gone(self, prefix: str) -> None:
        def is_gone() -> bool:
            running = [each.pod["metadata"]["name"] for each in list(self._containers.values())]
            return not any(name.startswith(prefix) for name in (*running, *self._get("pods")))

        until(f"the end of {prefix}", is_gone)

    def describe(self) -> str:
        """Returns the ends of all logs, for a failure's message."""
        logs = sorted(self.servers.dir.glob(f"{self.namespace}-*.log"))
        return "\n".join([repr(self._error), *(f"{e.name}: {e.read_text()[-2000:]}" for e in logs)])

    def _find(self, pod: str) -> _Container:
        return next(c for c in list(self._containers.values()) if c.pod["metadata"]["name"] == pod)

    def _get(self, kind: str) -> dict[str, Resource]:
        return self.kube.get(kind, self.namespace)

    def _run(self) -> None:
        try:
            while not self._ending.wait(0.2):
                self._reconcile()
        except BaseException as error:
            self._error = error

    def _reconcile(self) -> None:
        for name, claim in self._get("persistentvolumeclaims").items():
            if claim["status"]["phase"] != "Bound":
                self._report("persistentvolumeclaims", name, phase="Bound")
        pods = {pod["metadata"]["uid"]: pod for pod in self._get("pods").values()}
        for uid in self._containers.keys() - pods:
            stop(self._containers[uid].process)
            del self._containers[uid]
        for uid, pod in pods.items():
            if uid in self._containers:
                self._observe(self._containers[uid])
            else:
                with contextlib.suppress(_NotYet):
                    self._containers[uid] = self._start(pod)

    def _report(self, kind: str, name: str, **status: Any) -> None:
        self.kube.patch_status(kind, self.namespace, name, status)

    def _observe(self, container: _Container) -> None:
        name, (spec,) = container.pod["metadata"]["name"], container.pod["spec"]["containers"]
        if container.state != "ended" and (code := container.process.poll()) is not None:
            container.state = "ended"
            self.logs[name] = self.servers.log(self._name_log(container.pod))
            status = {"name": spec["name"], "state": {"terminated": {"exitCode": code}}}
            phase = "Failed" if code else "Succeeded"
            self._report("pods", name, phase=phase, conditions=[], containerStatuses=[status])
        elif container.state == "starting" and (probe := spec.get("readinessProbe")):
            port = self._ports[container.pod["metadata"]["labels"][_NAME]]
            url = "{scheme}://127.0.0.1:{0}{path}".format(port, **probe["httpGet"])
            with contextlib.suppress(OSError):
                if request("GET", url.lower(), ca=self.servers.tls.ca).status == 200:
                    container.state = "ready"
                    ready = [{"type": "Ready", "status": "True"}]
                    self._report("pods", name, phase="Running", conditions=ready)

    def _name_log(self, pod: Resource) -> str:
        return f"{self.namespace}-{pod['metadata']['name']}-{pod['metadata']['uid']}"

    def _start(self, pod: Resource) -> _Container:
        """A failed init container is not restarted, and its pod stays pending."""
        for spec in pod["spec"].get("initContainers", ()):
            container = self._start_container(pod, spec)
            if container.process.wait(60):
                self.logs[pod["metadata"]["name"]] = self.servers.log(self._name_log(pod))
                container.state = "ended"
                return container
        return self._start_container(pod, *pod["spec"]["containers"])

    def _start_container(self, pod: Resource, spec: Resource) -> _Container:
        folder = self.dir / pod["metadata"]["uid"]
        folder.mkdir(parents=True, exist_ok=True)
        volumes = {each["name"]: each for each in pod["spec"].get("volumes", ())}
        mounts = {
            mount["mountPath"]: self._mount(volumes[mount["name"]], folder)
            / mount.get("subPath", "")
            for mount in spec.get("volumeMounts", ())
            if not mount["name"].startswith("kube-api-access")
        }

        for source in mounts.values():
            source.mkdir(parents=True, exist_ok=True)  # a missing subPath

        def translate(text: str) -> str:
            for path, source in mounts.items():
                if f"{text}/".startswith(f"{path}/"):
                    return f"{source}{text.removeprefix(path)}"
            service = rf"//([a-z0-9-]+)\.{self.namespace}\.svc:9000"
            return re.sub(service, lambda found: f"//127.0.0.1:{self.find_port(found[1])}", text)

        env = {"HOLDFAST_URL_FILE": f"{folder}/url", "HOME": str(folder)}
        if spec.get("ports"):  # both servers read these
            port = self._ports[pod["metadata"]["labels"][_NAME]]
            env["MINIO_ADDRESS"] = f"127.0.0.1:{port}"
            env["MINIO_CONSOLE_ADDRESS"] = f"127.0.0.1:{port + 1}"
        for each in spec.get("env", ()):
            if source := each.get("valueFrom", {}).get("secretKeyRef"):
                wanted = source | {"items": [{"key": source["key"], "path": "value"}]}
                if value := self._read_secret(wanted).get("value"):
                    env[each["name"]] = value.decode()
            else:
                env[each["name"]] = translate(each.get("value", ""))
        program, *words = spec["command"] + spec.get("args", [])
        command = [self._locate_program(program), *map(translate, words)]
        return _Container(pod, self.servers.start(self._name_log(pod), command, **env), env)

    @staticmethod
    def _locate_program(name: str) -> Path:
        return {"holdfast": PROGRAM, "python": Path(sys.executable)}.get(name) or find_program(name)

    def _mount(self, volume: Resource, pod_folder: Path) -> Path:
        if claim := volume.get("persistentVolumeClaim"):
            try:
                return self.locate_claim(claim["claimName"])
            except KeyError:
                raise _NotYet from None
        shutil.rmtree(folder := pod_folder / volume["name"], ignore_errors=True)
        folder.mkdir()
        sources = volume.get("projected", {}).get("sources", [volume])
        for secret in filter(None, (each.get("secret") for each in sources)):
            for path, content in self._read_secret(secret).items():
                (folder / path).write_bytes(content)
        return folder

    def _read_secret(self, source: Resource) -> dict[str, bytes]:
        secret = self._get("secrets").get(source.get("name") or source["secretName"])
        data = (secret or {}).get("data", {})
        paths = {each["path"]: each["key"] for each in source.get("items", ())}
        paths = paths or {key: key for key in data}
        if not source.get("optional") and (secret is None or set(paths.values()) - data.keys()):
            raise _NotYet
        return {path: base64.b64decode(data[key]) for path, key in paths.items() if key in data}
