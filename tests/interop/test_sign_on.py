"""MinIO's OpenID variables: the same tokens of a real provider go to real MinIO and to Holdfast."""

from __future__ import annotations

import json
import re
import signal
import time
from collections.abc import Iterator
from datetime import datetime
from typing import Any, NamedTuple

import httpx
import pytest
from botocore import UNSIGNED
from botocore.exceptions import ClientError

from iam.imports import plan_import
from iam.model import Directory
from node.services.identity.minio_archive import read_archive
from tests.cluster.dev_cluster import ROOT, DevCluster
from tests.servers import holdfast, minio
from tests.servers.openid_provider import OpenIdProvider
from tests.servers.process import Servers, aws_client, resend_if_dropped, until
from tests.servers.takeover import MinioFolders, Successor

REGION = "eu-1"
VARIABLES = ("jwt:sub", "jwt:email", "jwt:preferred_username", "jwt:groups", "aws:username")


def policy(action: Any, resource: str, effect: str = "Allow", **more: Any) -> str:
    statement = {"Effect": effect, "Action": action, "Resource": [f"arn:aws:s3:::{resource}"]}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | more]})


def deny(action: str, **condition: Any) -> str:
    return policy([action], "unrelated", "Deny", **({"Condition": condition} if condition else {}))


WEB_IDENTITY, CREATE_KEY = "sts:AssumeRoleWithWebIdentity", "admin:CreateServiceAccount"
POLICIES = {
    "no-login": deny(WEB_IDENTITY),
    "short-login": deny(WEB_IDENTITY, NumericGreaterThan={"sts:DurationSeconds": "3600"}),
    "short-keys": deny(CREATE_KEY, NumericGreaterThan={"svc:DurationSeconds": "3600"}),
    "expiring-keys": deny(CREATE_KEY, Null={"svc:DurationSeconds": "true"}),
    "no-puts": policy(["s3:PutObject"], "*", "Deny"),
    "no-keys": policy(["admin:CreateServiceAccount"], "*", "Deny"),
    **{f"by{n}": policy(["s3:PutObject"], f"data/${{{v}}}/*") for n, v in enumerate(VARIABLES)},
    **{
        f"if-{prefix}": policy(
            ["s3:PutObject"],
            "*",
            Condition={"ForAnyValue:StringEquals": {f"{prefix}:groups": "blue"}},
        )
        for prefix in ("jwt", "aws")
    },
}


class Session(NamedTuple):
    keys: list[str]
    seconds: float


class Store(NamedTuple):
    """MinIO or Holdfast, as their clients see them."""

    servers: Servers
    url: str
    root: tuple[str, str]
    region: str = "us-east-1"
    is_minio: bool = False

    def assume(self, token: str, **parameters: Any) -> Session | None:
        """Returns None if the server refuses. Like MinIO's SDKs, it sends the parameters in the URL."""
        query = {"Action": "AssumeRoleWithWebIdentity", "Version": "2011-06-15"} | parameters
        query["Token" if "Grants" in query["Action"] else "WebIdentityToken"] = token
        response = httpx.post(self.url, params=query, trust_env=False, timeout=60)
        if response.status_code in (400, 403):
            return None
        fields = dict(re.findall(r"<(\w+)>([^<]*)</", response.raise_for_status().text))
        keys = [fields[name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
        return Session(keys, datetime.fromisoformat(fields["Expiration"]).timestamp() - time.time())

    def sign_in(self, token: str, **parameters: Any) -> list[str]:
        session = self.assume(token, **parameters)
        assert session is not None
        return session.keys

    def client(self, keys: Any, service: str = "s3") -> Any:
        client = aws_client(service, self.url, keys, self.region)
        return resend_if_dropped(client) if self.is_minio else client

    def rights(self, keys: Any) -> set[str]:
        s3, where = self.client(keys), {"Bucket": "data", "Key": "a"}
        calls = {
            "get": lambda: s3.get_object(**where),
            "put": lambda: s3.put_object(**where),
            "list": lambda: s3.list_objects_v2(Bucket="data"),
        }
        return {name for name, call in calls.items() if succeeds(call)}

    def mc(self, keys: Any, *words: Any, code: int | None = 0) -> str:
        target = self.url.replace("://", f"://{':'.join(keys)}@")
        return minio.mc(self.servers, "--json", *words, code=code, it=target)

    def change_user(self, verb: str, name: str) -> None:
        """A person's name is a hash, which can begin with a dash."""
        self.mc(self.root, "admin", "user", verb, "--", "it", name)

    def create_key(self, keys: Any, *flags: Any) -> tuple[str, str] | None:
        made = json.loads(self.mc(keys, "admin", "accesskey", "create", "it", *flags, code=None))
        assert made["status"] == "success" or "Access Denied" in str(made), made
        return (made["accessKey"], made["secretKey"]) if made["status"] == "success" else None


def succeeds(call: Any, **parameters: Any) -> bool:
    try:
        call(**parameters)
    except ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] in (400, 403), error
        return False
    return True


class World:
    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        # Authentik's issuer URLs end with a slash.
        self.idp = OpenIdProvider(servers, ["app", "staff", "off", "other"], path="/o/my_app/")
        self.variables = {
            **self.idp.minio_variables("app"),
            **self.idp.minio_variables("staff", "Staff", ROLE_POLICY="readonly,writeonly"),
            **self.idp.minio_variables("off", "OLD", ROLE_POLICY="readwrite", ENABLE="off"),
        }
        old = minio.Minio(servers, region=REGION, **self.variables)
        self.node = start_node(servers, **self.variables)
        self.minio = Store(servers, old.url, (minio.USER, minio.PASSWORD), REGION, is_minio=True)
        self.holdfast = Store(servers, self.node.url, (holdfast.USER, holdfast.PASSWORD))
        printed = until("MinIO's role", lambda: re.search(r"arn:minio:\S+", servers.log(old.name)))
        self.role = printed[0]
        for store in self.stores:
            s3 = store.client(store.root)
            s3.create_bucket(Bucket="data")
            s3.put_object(Bucket="data", Key="a")
            for name, text in POLICIES.items():
                (servers.dir / name).write_text(text)
                store.mc(store.root, "admin", "policy", "create", "it", name, name)

    @property
    def stores(self) -> tuple[Store, Store]:
        return self.minio, self.holdfast


def start_node(servers: Servers, **variables: str) -> holdfast.Holdfast:
    """Starts a node the MinIO way."""
    return holdfast.Holdfast(
        servers,
        drives=1,
        HOLDFAST_ROOT_USER=None,
        HOLDFAST_ROOT_PASSWORD=None,
        MINIO_ROOT_USER=holdfast.USER,
        MINIO_ROOT_PASSWORD=holdfast.PASSWORD,
        **variables,
    )


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with Servers() as servers:
        yield World(servers)


ALL = {"get", "put", "list"}


# ---- the same as MinIO --------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("claim", "rights"),
    [
        ("readwrite", ALL),
        ("consoleAdmin", ALL),
        ("readonly", {"get"}),
        ("missing, writeonly", {"put"}),
        (["missing", "readonly,writeonly"], {"get", "put"}),
        (["readwrite", "no-puts"], {"get", "list"}),
        ("if-jwt", {"put"}),
        ("if-aws", {"put"}),
        *((claim, None) for claim in (None, "", "missing", "ReadWrite", 5)),
        ("readwrite@minio", None),
        ("readwrite,no-login", None),
        *(
            (claim, None) for claim in ("admin", "AdministratorAccess")
        ),  # built in, but not at MinIO
    ],
    ids=lambda value: str(sorted(value) if isinstance(value, set) else value),
)
def test_a_claim_names_the_policies(world: World, claim: Any, rights: set[str] | None) -> None:
    claims = {} if claim is None else {"policy": claim}
    token = world.idp.token("app", "ann", groups=["red", "blue"], **claims)
    for store in world.stores:
        session = store.assume(token)
        assert (session and store.rights(session.keys)) == rights, store.url


def test_a_role_policy_needs_minios_arn_and_ignores_the_claim(world: World) -> None:
    staff, app, off, other = (
        world.idp.token(client, "bob", policy="readwrite")
        for client in ("staff", "app", "off", "other")
    )
    for store in world.stores:
        sts = aws_client("sts", store.url, store.root, signature_version=UNSIGNED)
        given = sts.assume_role_with_web_identity(
            RoleArn=world.role, RoleSessionName="job", WebIdentityToken=staff
        )["Credentials"]
        keys = [given[name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
        assert store.rights(keys) == {"get", "put"}
        assert [store.assume(token) for token in (staff, off, other)] == [None] * 3
        assert store.assume(app, RoleArn=world.role) is None
        assert store.assume(staff, RoleArn=world.role + "x") is None
        assert store.assume(app, RoleArn="arn:aws:iam::123456789012:role/missing") is None


def test_durations_session_policies_and_forged_tokens(world: World) -> None:
    token = world.idp.token("app", "cy", 5000, policy="readonly,writeonly")
    admin = world.idp.token("app", "cy", policy="consoleAdmin")
    forged = f"{admin.rpartition('.')[0]}.{token.rpartition('.')[2]}"
    narrow = policy(["s3:GetObject", "s3:ListBucket"], "*")
    for store in world.stores:
        for asked, seconds in (("", 5000), (900, 900), (86_400, 86_400)):
            assert seconds - 300 < store.assume(token, DurationSeconds=asked).seconds <= seconds
        assert store.assume(token, DurationSeconds=899) is None
        assert store.assume(token, DurationSeconds=31_536_001) is None
        assert store.assume(forged) is None
        assert store.rights(store.sign_in(token, Policy=narrow)) == {"get"}
        granted = store.sign_in(token, Action="AssumeRoleWithClientGrants")
        assert store.rights(granted) == {"get", "put"}


def test_policies_limit_the_lifetime_of_sessions(world: World) -> None:
    token = world.idp.token("app", "cap", 9000, policy="readwrite,short-login")
    for store in world.stores:
        issued = [bool(store.assume(token, DurationSeconds=each)) for each in (3600, 3601)]
        assert issued == [True, False], store.url
    # Without DurationSeconds, MinIO ignores the limit.
    assert [store.assume(token).seconds > 3600 for store in world.stores] == [True, False]


@pytest.mark.parametrize("name", ["holdfast", pytest.param("minio", marks=pytest.mark.full)])
def test_policies_limit_the_lifetime_of_keys(world: World, name: str) -> None:
    short, long = (("--expiry-duration", each) for each in ("30m", "30h"))
    store = getattr(world, name)
    session = store.sign_in(world.idp.token("app", "brief", policy="readwrite,short-keys"))
    made = [store.create_key(session, *flags) for flags in (short, long, ())]
    assert [*map(bool, made)] == [True, False, True], store.url
    edit = ("admin", "accesskey", "edit", "it", made[0][0])
    assert "Access Denied" in store.mc(session, *edit, *long, code=1)
    if store is world.holdfast:  # MinIO requires a permission
        store.mc(session, *edit, *short)

    session = store.sign_in(world.idp.token("app", "brief", policy="readwrite,expiring-keys"))
    assert [bool(store.create_key(session, *flags)) for flags in (long, ())] == [True, False]

    user = ("limited", "limited-secret")
    store.mc(store.root, "admin", "user", "add", "it", *user)
    attach = ("admin", "policy", "attach", "it", "consoleAdmin", "short-keys")
    store.mc(store.root, *attach, "--user", user[0])
    made = [store.create_key(user, *flags) for flags in (short, long)]
    assert [*map(bool, made)] == [True, False], store.url
    store.mc(user, "admin", "accesskey", "edit", "it", made[0][0], *long)


def test_policy_variables_have_minios_values(world: World) -> None:
    claims = {"email": "d@example.com", "preferred_username": "dee", "groups": ["red", "blue"]}
    keys = world.minio.sign_in(world.idp.token("app", "di", policy="readonly"))
    key = world.minio.create_key(keys)
    info = world.minio.mc(keys, "admin", "user", "svcacct", "info", "it", key[0])
    folders = ["di", "d@example.com", "dee", "red", json.loads(info)["parentUser"], "blue"]
    for number, variable in enumerate(VARIABLES):
        token = world.idp.token("app", "di", policy=f"by{number}", **claims)
        for store in world.stores:
            put = store.client(store.sign_in(token)).put_object
            allowed = [each for each in folders if succeeds(put, Bucket="data", Key=f"{each}/a")]
            assert allowed == [folders[number]], (variable, store.url)


def test_own_keys_follow_the_latest_sign_in(world: World) -> None:
    (world.servers.dir / "narrow").write_text(policy(["s3:GetObject", "s3:ListBucket"], "*"))
    for store in world.stores:
        keys = store.sign_in(world.idp.token("app", "eve", policy="readonly,writeonly"))
        stranger = store.sign_in(world.idp.token("app", "mallory", policy="readwrite"))
        plain, narrow = store.create_key(keys), store.create_key(keys, "--policy", "narrow")
        assert (store.rights(plain), store.rights(narrow)) == ({"get", "put"}, {"get"})
        if store is world.holdfast:  # MinIO 2025-01-20 lists nothing
            listed = store.mc(keys, "admin", "accesskey", "ls", "it")
            assert plain[0] in listed and narrow[0] in listed

        keys = store.sign_in(world.idp.token("app", "eve", policy="writeonly"))
        assert (store.rights(plain), store.rights(narrow)) == ({"put"}, set())
        store.mc(stranger, "admin", "accesskey", "rm", "it", plain[0], code=1)
        assert store.rights(plain) == {"put"}
        store.mc(keys, "admin", "accesskey", "rm", "it", plain[0])
        assert store.rights(plain) == set()

        denied = store.sign_in(world.idp.token("app", "eve", policy="readwrite,no-keys"))
        assert store.create_key(denied) is None


def test_minio_py_signs_in_and_creates_generated_keys(world: World) -> None:
    script = """
import json, sys
from minio import MinioAdmin
from minio.credentials import StaticProvider, WebIdentityProvider
url, token, *root = sys.argv[1:]
signed_in = WebIdentityProvider(jwt_provider_func=lambda: {"id_token": token}, sts_endpoint=url)
for provider in (signed_in, StaticProvider(*root)):
    admin = MinioAdmin(endpoint=url.partition("//")[2], credentials=provider, secure=False)
    made = json.loads(admin.add_service_account(name="job"))["credentials"]
    print(made["accessKey"], made["secretKey"])
for status in ("disabled", "enabled", "off"):
    admin.update_service_account(access_key=made["accessKey"], status=status)
made = json.loads(admin.add_service_account(status="off"))["credentials"]
print(made["accessKey"], made["secretKey"])
"""
    token = world.idp.token("app", "fay", policy="readonly")
    for store in world.stores:
        command = [ROOT / "var/tools/clients/bin/python", "-c", script, store.url, token]
        lines = world.servers.run([*command, *store.root]).stdout.splitlines()
        created_off = ALL if store is world.minio else set()  # MinIO ignores the status
        assert [store.rights(line.split()) for line in lines] == [{"get"}, set(), created_off]


# ---- bounds that MinIO does not have ------------------------------------------------------------------
def test_only_an_unrestricted_sign_in_creates_keys(world: World) -> None:
    store, token = world.holdfast, world.idp.token("app", "gil", policy="consoleAdmin")
    key = store.create_key(store.sign_in(token))
    only_keys = policy(["admin:CreateServiceAccount", "admin:UpdateServiceAccount"], "*")
    for keys in (key, store.sign_in(token, Policy=only_keys)):
        assert store.create_key(keys) is None
        edit = ("admin", "accesskey", "edit", "it", key[0], "--secret-key", "another-secret")
        assert "Access Denied" in store.mc(keys, *edit, code=1)
        assert not succeeds(store.client(keys, "iam").create_access_key)


def test_an_old_token_or_session_does_not_restore_rights(world: World) -> None:
    store, old = world.holdfast, world.idp.token("app", "hal", policy="readwrite")
    session, issued_s = store.sign_in(old), int(time.time())
    made = store.client(session, "iam").create_access_key()["AccessKey"]
    key = made["AccessKeyId"], made["SecretAccessKey"]
    assert store.rights(key) == ALL
    until("a token's time to differ", lambda: int(time.time()) > issued_s)
    assert store.assume(world.idp.token("app", "hal")) is None
    assert store.rights(key) == set()
    store.sign_in(old)
    assert store.rights(key) == store.rights(store.create_key(session)) == set()
    store.sign_in(world.idp.token("staff", "hal"), RoleArn=world.role)  # another provider's rights
    assert store.rights(key) == set()
    store.sign_in(world.idp.token("app", "hal", policy="readonly"))
    assert store.rights(key) == {"get"}


def test_a_first_key_has_the_rights_of_the_latest_sign_in(world: World) -> None:
    store = world.holdfast
    session = store.sign_in(world.idp.token("app", "ned", policy="readwrite"))
    store.sign_in(world.idp.token("app", "ned", policy="readonly"))
    key = store.create_key(session)
    assert store.rights(key) == {"get"}
    info = json.loads(store.mc(session, "admin", "accesskey", "info", "it", key[0]))
    left_s = datetime.fromisoformat(info["expiration"]).timestamp() - time.time()
    assert round(left_s / 86_400) == 30
    assert store.assume(world.idp.token("app", "ned")) is None
    store.mc(session, "admin", "accesskey", "rm", "it", key[0])
    assert store.rights(store.create_key(session)) == set()


def test_a_person_without_keys_has_a_user_that_ends_their_sessions(world: World) -> None:
    store, token = world.holdfast, world.idp.token("app", "oli", policy="readwrite")
    session = store.sign_in(token)
    holder = store.client(session, "sts").get_caller_identity()["UserId"]
    for verb in ("disable", "remove"):
        store.change_user(verb, holder)
        assert store.rights(session) == set()
    assert (store.rights(store.sign_in(token)), store.rights(session)) == (ALL, set())
    assert store.assume(world.idp.token("app", "refused-stranger")) is None
    assert "refused-stranger" not in world.node.command("user", "list", "--json")


def test_a_person_assumes_no_role(world: World) -> None:
    store = world.holdfast
    session = store.sign_in(world.idp.token("app", "pat", policy="readwrite"))
    arn = store.client(session, "sts").get_caller_identity()["Arn"]
    trust = {"Effect": "Allow", "Principal": {"AWS": arn}, "Action": "sts:AssumeRole"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [trust]})
    role = store.client(store.root, "iam").create_role(
        RoleName="trusts-pat", AssumeRolePolicyDocument=document
    )["Role"]["Arn"]
    for keys in (session, store.create_key(session)):
        assume = store.client(keys, "sts").assume_role
        assert not succeeds(assume, RoleArn=role, RoleSessionName="job")


def test_an_import_never_takes_a_person_for_root(world: World) -> None:
    old = world.minio
    # With a role policy, only the key's claims show that its owner is external.
    key = old.create_key(old.sign_in(world.idp.token("staff", "quin"), RoleArn=world.role))
    person = json.loads(old.mc(old.root, "admin", "user", "svcacct", "info", "it", key[0]))
    old.mc(old.root, "admin", "cluster", "iam", "export", "it", "-o", "people.zip")
    export = read_archive((world.servers.dir / "people.zip").read_bytes())[0]
    plan = plan_import(Directory(), export, root=person["parentUser"], root_key="r", now_s=1.0)
    assert ["external identity provider" in each for each in plan.conflicts] == [True]
    assert key[0] not in plan.directory.key_index
    assert ["as root" in each for each in plan.lost if key[0] in each] == [False]


def test_an_administrator_finds_and_disables_a_person(world: World) -> None:
    store = world.holdfast
    token = world.idp.token("app", "ida", policy="readwrite", email="ida@example.com")
    session = store.sign_in(token)
    key = store.create_key(session)
    holder = store.client(key, "sts").get_caller_identity()["UserId"]
    users = json.loads(world.node.command("user", "list", "--json"))["users"]
    assert [each["name"] for each in users if each["person"] == "ida@example.com"] == [holder]
    assert f"{holder} (OpenID: ida@example.com)" in world.node.command("user", "list")
    assert key[0] not in world.node.command("config", "export", "--with-keys")
    store.change_user("disable", holder)
    assert (store.rights(key), store.rights(session), store.assume(token)) == (set(), set(), None)
    store.change_user("enable", holder)
    assert store.rights(key) == ALL
    store.client(store.root, "iam").update_user(UserName=holder, NewUserName="ida")
    assert store.rights(key) == set()


def test_settings_bound_sessions_and_keys(world: World) -> None:
    """Also covers workers, a claim of another name, the UserInfo endpoint and an imported policy."""
    idp, servers = world.idp, world.servers
    claim = {"CLAIM_PREFIX": "app/", "CLAIM_NAME": "roles", "CLAIM_USERINFO": "on"}
    variables = world.variables | idp.minio_variables("other", **claim)
    node = start_node(servers, HOLDFAST_WORKERS="2", **variables)
    store = Store(servers, node.url, world.holdfast.root)
    s3 = store.client(store.root)
    s3.create_bucket(Bucket="data")
    s3.put_object(Bucket="data", Key="a")

    (servers.dir / "edited").write_text(policy(["s3:ListBucket"], "data"))
    world.minio.mc(world.minio.root, "admin", "policy", "create", "it", "diagnostics", "edited")
    world.minio.mc(world.minio.root, "admin", "cluster", "iam", "export", "it", "-o", "iam.zip")
    node.command("iam", "import", "iam.zip", "--partial")

    token, access = idp.tokens("other", "jo", policy="readwrite")
    theirs = idp.tokens("other", "kim", **{"app/roles": "readwrite"})[1]
    idp.set_claims("jo", **{"app/roles": ["diagnostics", "readonly"]})
    for wrong in ("", "unknown", theirs):
        assert store.assume(token, WebIdentityAccessToken=wrong) is None
    by_claim = store.sign_in(token, WebIdentityAccessToken=access)
    by_role = store.sign_in(idp.token("staff", "jo"), RoleArn=world.role)
    claim_key, role_key = store.create_key(by_claim), store.create_key(by_role)
    assert (store.rights(claim_key), store.rights(role_key)) == ({"get", "list"}, {"get", "put"})

    node.restart(
        MINIO_IDENTITY_OPENID_ENABLE="off", MINIO_IDENTITY_OPENID_ROLE_POLICY_Staff="writeonly"
    )
    assert store.rights(by_claim) == store.rights(claim_key) == set()
    assert store.rights(by_role) == store.rights(role_key) == {"put"}

    node.restart(HOLDFAST_OPENID_MAX_AGE="1s")
    until("the key to expire", lambda: not store.rights(role_key))
    assert store.assume(idp.token("staff", "jo"), RoleArn=world.role).seconds <= 1


@pytest.mark.full
def test_keys_follow_a_sign_in_at_another_node_and_sessions_need_no_quorum(world: World) -> None:
    setting = json.dumps({"_": {"config_url": world.idp.config_url, "client_id": "app"}})
    with DevCluster(nodes=4, drives=1, HOLDFAST_OPENID_PROVIDERS=setting) as cluster:
        cluster.client().create_bucket(Bucket="data")
        cluster.client().put_object(Bucket="data", Key="a")
        stores = [Store(world.servers, cluster.s3_url(n), world.holdfast.root) for n in range(1, 5)]
        session = stores[0].sign_in(world.idp.token("app", "max", policy="readwrite"))
        key = stores[1].create_key(session)
        assert [each.rights(key) for each in stores] == [ALL] * 4
        token = world.idp.token("app", "max", policy="writeonly")
        stores[2].sign_in(token)
        until(
            "every node to restrict the key", lambda: all(s.rights(key) == {"put"} for s in stores)
        )
        for number in (2, 3, 4):
            cluster.signal(number, signal.SIGSTOP)
        sts = stores[0].client(stores[0].sign_in(token), "sts")
        assert sts.get_caller_identity()["UserId"]
        for number in (2, 3, 4):
            cluster.kill(number)


def test_a_level_below_7_stores_no_keys_of_people(world: World) -> None:
    node = start_node(world.servers, HOLDFAST_FEATURE_LEVEL="6", **world.variables)
    store = Store(world.servers, node.url, world.holdfast.root)
    session = store.assume(world.idp.token("app", "lee", policy="readonly"), DurationSeconds=9000)
    assert session.seconds <= 3600
    iam = store.client(session.keys, "iam")
    with pytest.raises(ClientError, match="feature level 7"):
        iam.create_access_key()
    assert iam.list_access_keys()["AccessKeyMetadata"] == []


def test_a_takeover_keeps_the_keys_that_people_created_at_minio(world):
    servers, idp = world.servers, world.idp
    folders = MinioFolders(servers, servers.dir / "takeover", 1, **world.variables)
    node, root = Successor(folders, **world.variables), (holdfast.USER, holdfast.PASSWORD)
    old, new = Store(servers, folders.url, root, is_minio=True), Store(servers, node.url, root)
    role = world.role.replace(REGION, "")
    with folders:
        folders.mc("mb", "old/data")
        folders.s3.put_object(Bucket="data", Key="a")
        session = old.sign_in(idp.token("app", "moves", policy="readwrite"))
        (servers.dir / "gets").write_text(policy(["s3:GetObject"], "*"))
        keys = [old.create_key(session), old.create_key(session, "--policy", "gets")]
        keys.append(old.create_key(old.sign_in(idp.token("staff", "works"), RoleArn=role)))
        keys.append(old.create_key(old.sign_in(idp.token("app", "demoted", policy="readwrite"))))
        old.sign_in(idp.token("app", "demoted", policy="writeonly"))
        expected = [old.rights(key) for key in keys]
    assert expected == [{"get", "put", "list"}, {"get"}, {"get", "put"}, {"put"}]
    with node:
        assert [new.rights(key) for key in keys] == expected
        assert "not taken over" not in node.log()
        new.sign_in(idp.token("app", "moves", policy="writeonly"))
        assert [new.rights(key) for key in keys[:2]] == [{"put"}, set()]
