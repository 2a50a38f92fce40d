"""Runs `mc` as root and as LDAP users, against MinIO or Holdfast."""

from __future__ import annotations

import json
import re
import shlex
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

from tests.interop.mc_client import parse_output
from tests.servers import holdfast, minio
from tests.servers.ldap_server import PASSWORD

SECRET = "a-secret-key"


def start_holdfast(servers, slapd):
    config = json.dumps(slapd.plain_config())
    return holdfast.Holdfast(
        servers, drives=1, HOLDFAST_COMPATIBILITY="minio", HOLDFAST_LDAP=config
    )


def log_in(server, name, **more):
    """Returns the access key, the secret and the token."""
    form = {"Action": "AssumeRoleWithLDAPIdentity", "Version": "2011-06-15", **more}
    body = urlencode(form | {"LDAPUsername": name, "LDAPPassword": PASSWORD}).encode()
    with build_opener(ProxyHandler({})).open(server.url, body, timeout=60) as response:
        text = response.read().decode()
    return [
        re.search(f"<{tag}>(.*?)<", text)[1]
        for tag in ("AccessKeyId", "SecretAccessKey", "SessionToken")
    ]


def run_mc(server, command, keys=()):
    """Returns the JSON values that `mc` prints. The alias is `s`, with root's keys by default."""
    url = server.url.replace("://", f"://{':'.join(keys)}@") if keys else server.target
    return parse_output(minio.mc(server.servers, "--json", *shlex.split(command), code=None, s=url))


def get_outcome(server, command, keys=()):
    """Returns "success", or the server's error code."""
    (found,) = run_mc(server, command, keys)
    return found["error"]["cause"]["error"]["Code"] if "error" in found else found["status"]
