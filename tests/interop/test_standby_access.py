"""Credentials at a standby: two real nodes with HTTPS, two workers each, and different root keys."""

from __future__ import annotations

import hashlib
import json
import random
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.cluster.dev_cluster import run_cli, wait_for_console
from tests.servers.holdfast import Holdfast
from tests.servers.openid_provider import OpenIdProvider
from tests.servers.process import Servers, aws_client, until

pytestmark = [pytest.mark.full, pytest.mark.timeout(400)]
READ_ONLY = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"


class Store(Holdfast):
    def __init__(self, servers: Servers, name: str, **env: Any) -> None:
        self.ca, self.root = servers.tls.ca, (f"root-of-{name}", f"password-of-{name}")
        self._root_settings = {
            "HOLDFAST_ROOT_USER": self.root[0],
            "HOLDFAST_ROOT_PASSWORD": self.root[1],
            "HOLDFAST_TRUSTED_CAS": self.ca,
        }
        tls = {"HOLDFAST_TLS_CERTIFICATE": servers.tls.crt, "HOLDFAST_TLS_KEY": servers.tls.key}
        super().__init__(servers, name, HOLDFAST_WORKERS="2", **tls, **self._root_settings, **env)

    def launch(self) -> None:
        self.url, self.console = (f"https://127.0.0.1:{self.port + n}" for n in (0, 1))
        super().launch()

    def client(self, service: str = "s3", keys: Sequence[str] = (), **config: Any) -> Any:
        return aws_client(service, self.url, keys or self.root, ca=self.ca, **config)

    def standby(self, *words: str) -> str:
        wait_for_console(self.console, self.ca)
        done = run_cli({"HOLDFAST_ENDPOINT": self.url, **self._root_settings}, "standby", *words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def can_read(self, keys: Sequence[str]) -> bool:
        try:
            return self.client("s3", keys).get_object(Bucket="data", Key="a")["Body"].read() == b"a"
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (400, 403)
            return False

    def create_reader(self, name: str) -> tuple[str, str]:
        self.iam.create_user(UserName=name)
        self.iam.attach_user_policy(UserName=name, PolicyArn=READ_ONLY)
        key = self.iam.create_access_key(UserName=name)["AccessKey"]
        return key["AccessKeyId"], key["SecretAccessKey"]


@pytest.fixture(scope="module")
def provider(servers: Servers) -> OpenIdProvider:
    return OpenIdProvider(servers, ["app"])


@pytest.fixture(scope="module")
def pair(servers: Servers, provider: OpenIdProvider) -> Iterator[tuple[Store, Store]]:
    providers = json.dumps({"idp": {"config_url": provider.config_url, "client_id": "app"}})
    a, b = (Store(servers, name, HOLDFAST_OPENID_PROVIDERS=providers) for name in "ab")
    a.s3.create_bucket(Bucket="data")
    a.s3.put_object(Bucket="data", Key="a", Body=b"a", ServerSideEncryption="AES256")
    b.standby("follow", json.loads(a.standby("invite", "--json"))["token"])
    b.standby("--wait")
    yield a, b
    assert "Traceback" not in a.log() + b.log()


def list_keys(response: dict[str, Any]) -> list[str]:
    return [response["Credentials"][n] for n in ("AccessKeyId", "SecretAccessKey", "SessionToken")]


def test_keys_follow_the_primary_and_only_it_changes_them(pair: tuple[Store, Store]) -> None:
    a, b = pair
    keys = a.create_reader("ann")
    until("the new key", lambda: b.can_read(keys))
    assert not b.can_read(a.root) and "HOLDFAST_ROOT_USER" in b.standby()
    with pytest.raises(ClientError, match=f"AccessDenied.*{a.url}"):
        b.iam.create_user(UserName="bob")
    b.restart()
    assert b.can_read(keys)
    a.iam.delete_access_key(UserName="ann", AccessKeyId=keys[0])
    until("the revocation", lambda: not b.can_read(keys))


def test_large_objects_pass_through_the_workers(pair: tuple[Store, Store]) -> None:
    a, b = pair

    def put(number: int) -> bytes:
        body = random.Random(number).randbytes(20_000_000)
        a.s3.put_object(Bucket="data", Key=f"large{number}", Body=body)
        return hashlib.sha256(body).digest()

    with ThreadPoolExecutor(4) as threads:
        digests = list(threads.map(put, range(8)))
    b.standby("--wait")
    for number, digest in enumerate(digests):
        body = b.s3.get_object(Bucket="data", Key=f"large{number}")["Body"].read()
        assert hashlib.sha256(body).digest() == digest


def test_a_standby_issues_sessions_and_accepts_the_primarys_once_adopted(pair) -> None:
    a, b = pair
    keys = a.create_reader("carl")
    arn = a.iam.get_user(UserName="carl")["User"]["Arn"]
    trust = {"Effect": "Allow", "Principal": {"AWS": arn}, "Action": "sts:AssumeRole"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [trust]})
    role = a.iam.create_role(RoleName="reader", AssumeRolePolicyDocument=document)["Role"]["Arn"]
    a.iam.attach_role_policy(RoleName="reader", PolicyArn=READ_ONLY)
    b.standby("--wait")
    of_a, of_b = (
        list_keys(store.client("sts", keys).assume_role(RoleArn=role, RoleSessionName="job"))
        for store in pair
    )
    assert b.can_read(of_b) and not b.can_read(of_a)
    cluster_id = json.loads(next(a.path.rglob("format.json")).read_text())["cluster_id"]
    secret = "a secret that both stores have"
    a.restart(HOLDFAST_CLUSTER_SECRET=secret)
    b.restart(HOLDFAST_ADOPTED_CLUSTER=f"{cluster_id}:{secret}")
    session = a.client("sts", keys).assume_role(RoleArn=role, RoleSessionName="job")
    assert b.can_read(list_keys(session))


def test_a_sign_in_at_a_standby_fails_only_if_it_changes_rights(pair, provider) -> None:
    a, b = pair

    def sign_in(store: Store, person: str, policy: str) -> list[str]:
        token = provider.token("app", person, policy=policy)
        sts = store.client("sts", parameter_validation=False)
        return list_keys(sts.assume_role_with_web_identity(WebIdentityToken=token))

    sign_in(a, "known", "readonly")
    b.standby("--wait")
    users = b.iam.list_users()["Users"]
    assert b.can_read(sign_in(b, "known", "readonly")) and b.can_read(sign_in(b, "new", "readonly"))
    with pytest.raises(ClientError, match=r"AccessDenied.*standby"):
        sign_in(b, "known", "readwrite")
    assert b.iam.list_users()["Users"] == users


def test_identities_flow_back_after_a_switch(pair: tuple[Store, Store]) -> None:
    a, b = pair
    b.standby("promote", "--yes")
    keys = b.create_reader("dora")
    until("the new key", lambda: a.can_read(keys))
    with pytest.raises(ClientError, match=f"AccessDenied.*{b.url}"):
        a.iam.create_user(UserName="bob")
