"""A real Kubernetes control plane: etcd, the API server and its controllers.

Pods are admitted and stay pending, unless tests.servers.kubelet runs them.
"""

from __future__ import annotations

import json
import secrets
import subprocess
from typing import Any

from tests.servers.process import Response, Servers, find_program, free_port, request

_CONTROLLERS = (
    "statefulset,job,serviceaccount,garbagecollector,disruption,clusterrole-aggregation,"
    "pv-protection,pvc-protection,deployment,replicaset"
)
# Where the API has the kinds that are not both in its core group and in a namespace.
_PATHS = {
    "certificates": "apis/cert-manager.io/v1/namespaces/{}",
    "jobs": "apis/batch/v1/namespaces/{}",
    "persistentvolumes": "api/v1",
    "statefulsets": "apis/apps/v1/namespaces/{}",
    "validatingadmissionpolicies": "apis/admissionregistration.k8s.io/v1",
}


def _start_etcd(servers: Servers) -> str:
    port = free_port(2)
    url, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    command = [
        find_program("etcd"),
        f"--data-dir={servers.dir}/etcd-{port}",
        f"--listen-client-urls={url}",
        f"--advertise-client-urls={url}",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=default={peer}",
        "--unsafe-no-fsync",
    ]
    process = servers.start("etcd", command)
    servers.wait("etcd", process, lambda: request("GET", f"{url}/health").status == 200)
    return url


class Kubernetes:
    """A control plane whose API server, `url`, uses `servers.tls` and issues the service-account tokens.

    `token` belongs to a cluster administrator. Without `controllers`, only the API server runs.
    """

    def __init__(self, servers: Servers, *, controllers: bool = True) -> None:
        self.servers, self.port = servers, free_port()
        self.url, self.token = f"https://127.0.0.1:{self.port}", secrets.token_hex(16)
        self.dir = servers.dir / f"kubernetes-{self.port}"
        self.dir.mkdir()
        self.config = self.dir / "kubeconfig"
        self._write_config()
        self._start_api_server()
        if controllers:
            self._start_controllers()

    def _write_config(self) -> None:
        cluster = {"server": self.url, "certificate-authority": self.servers.tls.ca}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        self.config.touch(0o600)
        self.config.write_text(json.dumps(config))

    def _start_api_server(self) -> None:
        servers, tls = self.servers, self.servers.tls
        (self.dir / "tokens.csv").write_text(f"{self.token},admin,1,system:masters\n")
        command = [
            find_program("kube-apiserver"),
            f"--etcd-servers={_start_etcd(servers)}",
            "--bind-address=127.0.0.1",
            f"--secure-port={self.port}",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--tls-cert-file={tls.crt}",
            f"--tls-private-key-file={tls.key}",
            f"--cert-dir={self.dir}",
            f"--token-auth-file={self.dir}/tokens.csv",
            "--authorization-mode=RBAC",
            "--enable-priority-and-fairness=false",
            f"--service-account-issuer={self.url}",
            f"--service-account-key-file={tls.key}",
            f"--service-account-signing-key-file={tls.key}",
        ]
        process = servers.start("kube-apiserver", command)
        # A graceful shutdown waits for open watches, and nothing here outlives the test.
        servers.callback(process.kill)
        servers.wait("kube-apiserver", process, lambda: self._request("readyz").status == 200)

    def _start_controllers(self) -> None:
        command = [
            find_program("kube-controller-manager"),
            f"--kubeconfig={self.config}",
            "--secure-port=0",
            "--leader-elect=false",
            f"--flex-volume-plugin-dir={self.dir}/flex",
            "--kube-api-qps=200",
            "--kube-api-burst=400",
            f"--controllers={_CONTROLLERS}",
        ]
        process = self.servers.start("kube-controller-manager", command)
        self.servers.wait(
            "kube-controller-manager", process, lambda: self.get("serviceaccounts", "default")
        )

    def kubectl(
        self, *words: Any, stdin: str = "", code: int | None = 0
    ) -> subprocess.CompletedProcess[str]:
        command = [find_program("kubectl"), *words]
        return self.servers.run(command, stdin=stdin, code=code, KUBECONFIG=self.config)

    def helm(
        self, *words: Any, stdin: str = "", code: int | None = 0
    ) -> subprocess.CompletedProcess[str]:
        command = [find_program("helm"), *words]
        return self.servers.run(command, stdin=stdin, code=code, KUBECONFIG=self.config)

    def get(self, kind: str, namespace: str) -> dict[str, Any]:
        """Returns the objects of a kind by name. Tests poll this, so it does without the cost of starting kubectl."""
        path = _PATHS.get(kind, "api/v1/namespaces/{}").format(namespace)
        response = self._request(f"{path}/{kind}")
        assert response.status == 200, response.body
        return {item["metadata"]["name"]: item for item in json.loads(response.body)["items"]}

    def patch_status(self, kind: str, namespace: str, name: str, status: dict[str, Any]) -> None:
        """Does nothing if the object has been deleted meanwhile."""
        path = f"api/v1/namespaces/{namespace}/{kind}/{name}/status"
        response = self._request(path, "PATCH", json.dumps({"status": status}))
        assert response.status in (200, 404), response.body

    def _request(self, path: str, method: str = "GET", body: str | None = None) -> Response:
        headers = {
            "Authorization": f"Bearer {self.token}",
            "Content-Type": "application/merge-patch+json",
        }
        return request(method, f"{self.url}/{path}", body, headers, self.servers.tls.ca)
