"""Fills the release's Secret with random credentials, unless it already has some. Runs in a Job."""

import json
import os
import secrets
import ssl
import sys
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

account, namespace, name = sys.argv[1:]
# Not the default context, which refuses the CAs of older clusters because they lack key identifiers.
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.load_verify_locations(f"{account}/ca.crt")


def call(method: str, body: str | None = None) -> Any:
    connection = HTTPSConnection(
        os.environ["KUBERNETES_SERVICE_HOST"],
        int(os.environ["KUBERNETES_SERVICE_PORT"]),
        timeout=30,
        context=context,
    )
    token = Path(account, "token").read_text().strip()
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    connection.request(method, f"/api/v1/namespaces/{namespace}/secrets/{name}", body, headers)
    response = connection.getresponse()
    if response.status != 200:
        sys.exit(f"{method} of the Secret {name} failed: {response.read().decode()}")
    return json.load(response)


secret = call("GET")
if not secret.get("data"):
    secret["immutable"] = True
    secret["stringData"] = {
        "root-user": f"root-{secrets.token_hex(4)}",
        "root-password": secrets.token_hex(20),
        "cluster-secret": secrets.token_hex(20),
    }
    # The body carries the resourceVersion that was read, so only one of two concurrent Jobs succeeds.
    call("PUT", json.dumps(secret))
