"""A real Traefik that serves the Ingresses or HTTPRoutes of one namespace over HTTPS."""

from __future__ import annotations

import json
import subprocess

from tests.servers.kubernetes import Kubernetes
from tests.servers.process import find_program, find_system_program, free_port

_GATEWAY_API = "sigs.k8s.io/gateway-api@v1.7.1"


def install_gateway_api(kube: Kubernetes) -> None:
    """Installs the official resource definitions, which are published in a Go module."""
    command = [find_system_program("go"), "mod", "download", "-json", _GATEWAY_API]
    done = subprocess.run(command, cwd=kube.dir, capture_output=True, check=True, timeout=300)
    folder = f"{json.loads(done.stdout)['Dir']}/config/crd/standard"
    kube.kubectl("apply", "--server-side", "--filename", folder)
    kube.kubectl("wait", "--for=condition=Established", "crd", "--all")


class Traefik:
    def __init__(self, kube: Kubernetes, namespace: str, *, uses_gateway: bool) -> None:
        self.port = free_port()
        self.name, self.url = f"traefik-{self.port}", f"https://localhost:{self.port}"
        provider = f"--providers.kubernetes{'gateway' if uses_gateway else 'ingress'}"
        command = [
            find_program("traefik"),
            "--global.checknewversion=false",
            "--global.sendanonymoususage=false",
            "--providers.providersthrottleduration=0.1s",
            f"--entrypoints.https.address=127.0.0.1:{self.port}",
            "--entrypoints.https.http.tls=true",
            f"{provider}.endpoint={kube.url}",
            f"{provider}.token={kube.token}",
            f"{provider}.certauthfilepath={kube.servers.tls.ca}",
            f"{provider}.namespaces={namespace}",
        ]
        self.process = kube.servers.start(self.name, command)
