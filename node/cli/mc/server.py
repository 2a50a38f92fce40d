"""Sends the S3 and admin requests of `mc` to the server of one alias."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from node.api.minio.body_encryption import decrypt_body, encrypt_body, new_head
from node.cli.admin_requests import Query
from node.cli.client import ClientConfig, ConnectionFailed, RequestFailed, send_signed_request
from node.cli.client_config import follow_local_node
from node.cli.declare.bucket_settings import BucketClient
from node.cli.request_errors import build_error
from node.runtime.system.system_resources import SystemRng

# Scripts start the server in the background, and pause only for as long as MinIO needs to start.
STARTUP_WAIT_S = 30.0
POLL_S = 0.2
_EXPECTED_REGION = re.compile(rb"<Region>([\w-]+)</Region>")


class Server(BucketClient):
    """Waits for a server that is starting, and learns its region from the first refusal."""

    def request(
        self,
        method: str,
        path: str,
        query: Query = (),
        data: bytes = b"",
        headers: Mapping[str, str] | None = None,
    ) -> bytes:
        try:
            return super().request(method, path, query, data, headers)
        except RequestFailed as error:
            raise _drop_advice(error) from error

    def _send(
        self, method: str, path: str, query: Query, data: bytes, headers: Mapping[str, str]
    ) -> tuple[int, bytes]:
        if data:  # a bucket with object lock requires a checksum
            digest = hashlib.md5(data, usedforsecurity=False).digest()
            headers = {**headers, "content-md5": base64.b64encode(digest).decode()}
        status, body = _send_when_ready(self._config, method, path, query, data, headers)
        region = _EXPECTED_REGION.search(body) if status == 400 else None
        if region is None or region[1].decode() == self._config.region:
            return status, body
        self._config = replace(self._config, region=region[1].decode())
        return _send_when_ready(self._config, method, path, query, data, headers)

    def call_admin(self, method: str, call: str, query: Query = (), data: bytes = b"") -> bytes:
        """Returns the body of a successful response of MinIO's admin API. Raises RequestFailed."""
        config = replace(self._config, region="")
        status, body = _send_when_ready(config, method, f"/minio/admin/v3/{call}", query, data, {})
        if status < 300:
            return body
        try:
            error = json.loads(body)
            code, reason = str(error["Code"]), str(error["Message"])
        except ValueError, KeyError, TypeError:
            code = reason = ""
        raise _drop_advice(build_error(status, code, reason))

    def call_admin_encrypted(
        self, method: str, call: str, query: Query = (), body: object = None
    ) -> Any:
        """Makes a call whose JSON bodies are encrypted with the caller's secret key."""
        secret, data = self._config.password.value, b""
        if body is not None:
            data = encrypt_body(secret, new_head(SystemRng()), json.dumps(body).encode())
        response = self.call_admin(method, call, query, data)
        return json.loads(decrypt_body(secret, response)) if response else None


def _drop_advice(error: RequestFailed) -> RequestFailed:
    """The advice is about `holdfast` commands and variables, which the scripts that run `mc` do not use."""
    text = f"{error.reason} ({error.code})" if error.reason else str(error)
    return RequestFailed(text, error.status, error.code, error.reason)


def _send_when_ready(
    config: ClientConfig,
    method: str,
    path: str,
    query: Query,
    data: bytes,
    headers: Mapping[str, str],
) -> tuple[int, bytes]:
    deadline = time.monotonic() + STARTUP_WAIT_S
    while True:
        is_last = time.monotonic() >= deadline
        try:
            status, body = send_signed_request(
                config, config.s3, method, path, query, data, extra_headers=headers
            )
            if status != 503 or is_last:
                return status, body
        except ConnectionFailed as error:
            # A local node may have started with HTTPS since the alias was read.
            previous, config = config.s3, follow_local_node(config)
            is_starting = isinstance(error.__cause__, ConnectionRefusedError)
            if is_last or not (is_starting or config.s3 != previous):
                raise
        time.sleep(POLL_S)
