"""A real MinIO with one drive and a KMS key, and its client `mc`."""

from __future__ import annotations

import base64
import os
import shutil
from collections.abc import Sequence
from typing import Any

from tests.servers.process import (
    Servers,
    aws_client,
    find_program,
    free_port,
    request,
    resend_if_dropped,
    stop,
)

USER, PASSWORD = "minio-root", "minio-root-secret"
KMS_KEY = "minio-key"
ALIAS = "old"
# What MinIO's container image sets.
IMAGE_VARIABLES = {
    **dict.fromkeys(("MINIO_ROOT_USER_FILE", "MINIO_ACCESS_KEY_FILE"), "access_key"),
    **dict.fromkeys(("MINIO_ROOT_PASSWORD_FILE", "MINIO_SECRET_KEY_FILE"), "secret_key"),
    "MINIO_KMS_SECRET_KEY_FILE": "kms_master_key",
    "MINIO_CONFIG_ENV_FILE": "config.env",
}


class Minio:
    """A MinIO server. `s3` is the root's client, and `target` is its URL for HOLDFAST_REPLICATION_TARGETS."""

    def __init__(self, servers: Servers, *, region: str = "", tls: bool = False, **env: str):
        self.servers, self.port, self.region = servers, free_port(), region or "us-east-1"
        self.name = f"minio-{self.port}"
        self.dir = servers.dir / self.name
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}"
        self.target = self.url.replace("://", f"://{USER}:{PASSWORD}@")
        self.ca = servers.tls.ca if tls else None
        (self.dir / "certs").mkdir(parents=True)
        if tls:
            shutil.copy(servers.tls.crt, self.dir / "certs/public.crt")
            shutil.copy(servers.tls.key, self.dir / "certs/private.key")
        self.env = {
            "MINIO_ROOT_USER": USER,
            "MINIO_ROOT_PASSWORD": PASSWORD,
            "MINIO_KMS_SECRET_KEY": f"{KMS_KEY}:{base64.b64encode(os.urandom(32)).decode()}",
            "MINIO_SITE_REGION": region or None,
            "MINIO_UPDATE": "off",
            "MINIO_CALLHOME_ENABLE": "off",
            "MINIO_BROWSER": "off",
            **env,
        }
        self.start()
        self.s3 = self.client()

    def start(self) -> None:
        command = [
            *(find_program("minio"), "server", self.dir / "data"),
            *("--address", f"127.0.0.1:{self.port}", "--certs-dir", self.dir / "certs"),
        ]
        self.process = self.servers.start(self.name, command, **self.env)
        health = f"{self.url}/minio/health/cluster"
        self.servers.wait(
            self.name, self.process, lambda: request("GET", health, ca=self.ca).status == 200
        )

    def stop(self) -> None:
        stop(self.process)

    def client(
        self, service: str = "s3", keys: Sequence[str] = (USER, PASSWORD), **config: Any
    ) -> Any:
        return resend_if_dropped(
            aws_client(service, self.url, keys, self.region, self.ca, **config)
        )

    def mc(self, *words: Any, stdin: str = "", code: int | None = 0) -> str:
        """Runs `mc` with this server as the alias `old`, and returns its output."""
        return mc(self.servers, *words, stdin=stdin, code=code, ca=self.ca, **{ALIAS: self.target})


def mc(
    servers: Servers,
    *words: Any,
    stdin: str = "",
    code: int | None = 0,
    ca: str | None = None,
    **aliases: str,
) -> str:
    """Runs `mc` in `servers.dir` and returns its output. Each alias is a URL with credentials."""
    hosts = {f"MC_HOST_{alias}": url for alias, url in aliases.items()}
    command = [find_program("mc"), "--no-color", *words]
    done = servers.run(command, stdin=stdin, code=code, SSL_CERT_FILE=ca, MC_UPDATE="off", **hosts)
    return done.stdout + done.stderr
