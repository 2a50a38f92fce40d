"""A real Keycloak with the realm `work`, under TLS with a private CA. Only `full` tests may use it."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from typing import Any
from urllib.parse import urlencode

from tests.servers.process import ROOT, Servers, free_port, report_missing, request, until

PASSWORD = "a password of the tests"  # of every user
_START_S = 480.0  # it builds itself at the first start


class Keycloak:
    """Calling the object sends a request to the realm's admin API. Its host differs from the nodes' 127.0.0.1."""

    def __init__(self, servers: Servers) -> None:
        if subprocess.run(ROOT / "scripts/test-keycloak-setup.sh", timeout=2400).returncode:
            report_missing("Keycloak")
        self.servers, self.ca, port = servers, servers.tls.ca, free_port(2)
        self.host = f"localhost:{port}"
        self.issuer = f"https://{self.host}/realms/work"
        self._admin_url = f"http://127.0.0.1:{port + 1}"  # kcadm.sh would need a Java trust store
        home = shutil.copytree(
            ROOT / "var/tools/keycloak", servers.dir / "keycloak"
        )  # it writes there
        self._env = {
            "PATH": f"{home}/bin:{os.environ['PATH']}",
            "JAVA_HOME": os.environ.get("JAVA_HOME"),
            "JAVA_TOOL_OPTIONS": f"-XX:TieredStopAtLevel=1 -Duser.home={servers.dir}",
            "KC_BOOTSTRAP_ADMIN_USERNAME": "admin",
            "KC_BOOTSTRAP_ADMIN_PASSWORD": PASSWORD,
            "KC_CLI_PASSWORD": PASSWORD,
        }
        command = [
            *(home / "bin/kc.sh", "start-dev", "--db=dev-mem", "--cache=local"),
            *("--http-host=127.0.0.1", f"--https-port={port}", f"--http-port={port + 1}"),
            f"--https-certificate-file={servers.tls.crt}",
            f"--https-certificate-key-file={servers.tls.key}",
        ]
        process = servers.start("keycloak", command, **self._env)
        until("Keycloak", lambda: process.poll() is not None or self._log_in(), _START_S, 1)
        assert process.poll() is None, servers.log("keycloak")[-3000:]
        self._send("POST", "", {"realm": "work", "enabled": True})

    def __call__(self, path: str, method: str = "POST", **body: Any) -> Any:
        """Returns the id of what a POST has created, or else the decoded response."""
        return self._send(method, f"/work/{path}", body)

    def add_user(self, name: str, *groups: str) -> str:
        return self(
            "users", username=name, enabled=True, firstName=name, lastName="Test", groups=groups,
            email=f"{name}@example.com", credentials=[{"type": "password", "value": PASSWORD}],
        )  # fmt: skip

    def run_script(self, script: str) -> None:
        """Runs shell commands in which kcadm.sh is logged in."""
        login = (
            f"kcadm.sh config credentials --server {self._admin_url} --realm master --user admin"
        )
        self.servers.run(["bash", "-ec", f"{login}\n{script}"], **self._env)

    def _log_in(self) -> str:
        form = {"grant_type": "password", "client_id": "admin-cli", "username": "admin"}
        response = request(
            "POST",
            f"{self._admin_url}/realms/master/protocol/openid-connect/token",
            urlencode(form | {"password": PASSWORD}),
            {"content-type": "application/x-www-form-urlencoded"},
        )
        return json.loads(response.body)["access_token"] if response.status == 200 else ""

    def _send(self, method: str, path: str, body: dict[str, Any]) -> Any:
        headers = {"authorization": f"Bearer {self._log_in()}", "content-type": "application/json"}
        url = f"{self._admin_url}/admin/realms{path}"
        response = request(method, url, json.dumps(body) if body else None, headers)
        assert response.status < 300, f"{path}: {response.status} {response.body!r}"
        if response.status == 201:
            return response.headers["location"].rpartition("/")[2]
        return json.loads(response.body or "null")
