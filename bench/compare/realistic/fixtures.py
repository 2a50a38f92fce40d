"""The objects, buckets and users that the cases need. Each fixture is created once in a cluster."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import closing
from functools import partial

from bench.cluster import BUCKET, VERSIONING, ClusterFailed
from bench.compare.cases import LARGE, SMALL
from bench.compare.cluster import NetworkCluster
from bench.compare.network import CLIENT_ADDRESS
from bench.compare.realistic.session import Session
from bench.http_engine import MIB
from bench.minio_cluster import find_server
from chaos.http_client import Credentials, UnexpectedResponse

Fixture = Callable[[NetworkCluster, Session], None]

SMALL_OBJECTS, VERSIONED_OBJECTS = 32, 64
VERSIONED_BUCKET = "versioned"
IN_PARTS = f"/{BUCKET}/in-parts"
ENCRYPTED = {"x-amz-server-side-encryption": "AES256"}
USER = Credentials(access_key="application", secret_key="application-secret")


def name_small(number: int) -> str:
    return f"/{BUCKET}/small/{number % SMALL_OBJECTS}"


def name_sized(size: int, *, encrypted: bool = False) -> str:
    return f"/{BUCKET}/{'encrypted' if encrypted else 'plain'}-{size}"


def name_versioned(number: int) -> str:
    return f"/{VERSIONED_BUCKET}/{number % VERSIONED_OBJECTS}"


def put_small_objects(_cluster: NetworkCluster, session: Session) -> None:
    for number in range(SMALL_OBJECTS):
        session.put(name_small(number), SMALL, start=number)


def put_sized_objects(_cluster: NetworkCluster, session: Session) -> None:
    for size in (MIB, 16 * MIB, LARGE):
        session.put(name_sized(size), size)


def put_encrypted_objects(_cluster: NetworkCluster, session: Session) -> None:
    for size in (SMALL, 32 * MIB):
        session.put(name_sized(size, encrypted=True), size, headers=ENCRYPTED)


def put_object_in_parts(_cluster: NetworkCluster, session: Session) -> None:
    session.put_in_parts(IN_PARTS, LARGE)


def create_versioned_bucket(_cluster: NetworkCluster, session: Session) -> None:
    session.request("PUT", f"/{VERSIONED_BUCKET}")
    session.request("PUT", f"/{VERSIONED_BUCKET}", [("versioning", "")], body=VERSIONING)
    for number in range(VERSIONED_OBJECTS):
        session.put(name_versioned(number), SMALL)


def _build_policy() -> dict[str, object]:
    """Returns ten statements, of which only the last allows the requests."""

    def build(effect: str, actions: list[str], resource: str) -> dict[str, object]:
        return {"Effect": effect, "Action": actions, "Resource": [f"arn:aws:s3:::{resource}"]}

    team_actions = ["s3:Get*", "s3:PutObject", "s3:DeleteObject"]
    from_client = {"Condition": {"IpAddress": {"aws:SourceIp": f"{CLIENT_ADDRESS}/32"}}}
    statements = [
        *(build("Allow", team_actions, f"team{number}/*") for number in range(8)),
        build("Deny", ["s3:*"], f"{BUCKET}/private/*"),
        build("Allow", ["s3:GetObject", "s3:PutObject"], f"{BUCKET}/*") | from_client,
    ]
    return {"Version": "2012-10-17", "Statement": statements}


def create_user(cluster: NetworkCluster, _session: Session) -> None:
    """Uses mc, because Holdfast also serves MinIO's admin API."""
    if not (mc := find_server("mc")):
        raise ClusterFailed("mc is not installed: run `make test-setup`")
    policy = cluster.folder / "policy.json"
    policy.write_text(json.dumps(_build_policy()))
    root = f"://{cluster.access_key}:{cluster.secret_key}@"
    url = cluster.endpoints[0].replace("://", root)
    admin = partial(cluster.run, mc, "admin", env={"MC_HOST_bench": url, "MC_UPDATE": "off"})
    admin("user", "add", "bench", USER.access_key, USER.secret_key)
    admin("policy", "create", "bench", "team", str(policy))
    admin("policy", "attach", "bench", "team", "--user", USER.access_key)

    def accepts_user(node: int) -> bool:
        with closing(Session(cluster, node, USER)) as session:
            try:
                session.put(f"/{BUCKET}/by-user", SMALL)
            except UnexpectedResponse:
                return False
        return True

    for node in cluster.hosts:
        cluster.wait_for("the new user", partial(accepts_user, node))
