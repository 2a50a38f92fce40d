"""Identities of MinIO and RustFS become those of Holdfast: all or nothing, and never more than they were."""

from __future__ import annotations

import hashlib
import json
from datetime import UTC, datetime
from typing import Any

import httpx
import msgspec
import pytest

from iam import directory as ops
from iam import policies, stored
from iam.decide import authorize, lookup, may_assume
from iam.document import PolicyKind, parse
from iam.errors import LimitExceeded, MalformedPolicy
from iam.evaluate import Decision, Request
from iam.foreign_policies import bucket_policy, translated
from iam.imports import Plan, plan
from iam.model import AccessKey, Directory, KeyStatus, Role
from node import limits
from node.identity import minio_archive
from node.model.archives import InvalidArchive
from tests.fakes.console_server import Console
from tests.fakes.minio_archives import (
    NEVER,
    allow,
    iam_archive,
    identities,
    key,
    of_rustfs,
    packed,
)

READ = Request("s3:GetObject", "arn:aws:s3:::reports/may")
LIST = Request("s3:ListBucket", "arn:aws:s3:::reports")
CONFLICT = "exists here with another secret"


def planned(
    archive: dict[str, Any] | None = None, directory: Directory | None = None, root: str = ""
) -> Plan:
    export, strange = minio_archive.read(iam_archive(archive))
    assert strange == ()
    return plan(directory or Directory(), export, root=root, root_key="root-key", now_s=7.0)


def decided(directory: Directory, access_key: str, request: Request) -> Decision:
    found = lookup(directory, access_key)
    assert found is not None
    return authorize(directory, found.principal, request)


# ---- what becomes of them ------------------------------------------------------------------------------
def test_applications_go_on_with_the_keys_that_they_have() -> None:
    found = planned()
    assert found.lost == found.conflicts == ()
    new = found.directory
    assert [user.name for user in new.users] == ["carla", "dora"]
    assert new.key_index["carla"][1].secret == "carla-secret"
    assert new.key_index["CARLAKEY"][0].name == "carla"
    assert new.key_index["CARLAKEY"][1].title == "backup"
    assert lookup(new, "dora") is None  # switched off there
    assert new.group_index["press"].members == ("dora",)
    assert new.group_index["press"].policies == ("readwrite",)
    assert decided(new, "CARLAKEY", READ) is Decision.ALLOW
    assert stored.decode(stored.encode(new)) == new


def test_a_policy_gives_what_it_gave_whatever_its_name_means_here() -> None:
    """Their `readonly` does not list; ours does."""
    new = planned().directory
    assert new.user_index["carla"].policies == ("reports", "minio-readonly")
    assert decided(new, "carla", LIST) is Decision.IMPLICIT_DENY
    assert not {"writeonly", "diagnostics", "minio-writeonly"} & {p.name for p in new.policies}


def test_rustfs_says_the_same_in_its_own_way() -> None:
    """Of an early version; later ones write as MinIO does."""
    theirs, minios = planned(of_rustfs(identities())), planned()
    assert (theirs.lost, theirs.conflicts) == ((), ())
    assert [deed.said for deed in theirs.deeds] == [deed.said for deed in minios.deeds]
    new, same = theirs.directory, minios.directory
    assert {each.name: json.loads(each.document) for each in new.policies} == {
        each.name: json.loads(each.document) for each in same.policies
    }
    assert new.key_index["CARLAKEY"][1].expires_s == datetime(2999, 1, 1, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("said", "seconds"),
    [
        ("2030-01-31T00:00:00Z", 1896048000.0),
        ("2030-01-31 00:00:00.0 +00:00:00", 1896048000.0),
        ("2030-01-31T02:00:00.123456789+02:00", 1896048000.123456),
        ("0001-01-01T00:00:00Z", 0.0),
        (NEVER, 0.0),
        (None, 0.0),
    ],
)
def test_the_end_of_an_access_key_however_it_is_written(said: str | None, seconds: float) -> None:
    found = {**identities(), "svcaccts": {"CARLAKEY": key("carla", "CARLAKEY", expiration=said)}}
    assert planned(found).directory.key_index["CARLAKEY"][1].expires_s == pytest.approx(seconds)


def test_a_status_is_read_in_any_case_and_one_that_is_none_is_named() -> None:
    found = identities()
    found["users"]["dora"]["status"] = " Disabled"
    assert not planned(found).directory.user_index["dora"].enabled
    found["users"]["dora"]["status"] = "away"
    with pytest.raises(InvalidArchive, match=r"'dora'.*'away'"):
        planned(found)


def test_a_date_that_is_none_is_named() -> None:
    found = {
        **identities(),
        "svcaccts": {"CARLAKEY": key("carla", "CARLAKEY", expiration="31.1.2030")},
    }
    with pytest.raises(InvalidArchive, match=r"'CARLAKEY'.*'31.1.2030', which is no date"):
        planned(found)


def test_a_second_import_does_nothing_and_a_later_one_what_is_new() -> None:
    first = planned().directory
    again = planned(directory=first)
    assert again.deeds == () and again.directory is first
    later = identities()
    later["users"]["emil"] = {"secretKey": "emil-secret", "status": "enabled"}
    later["groups"]["press"]["members"].append("emil")
    deeds = planned(later, first).deeds
    assert [deed.action for deed in deeds] == [
        "iam:CreateUser",
        "iam:CreateAccessKey",
        "iam:AddUserToGroup",
    ]


def test_the_keys_of_the_root_need_its_name() -> None:
    archive = identities()
    archive["svcaccts"]["ROOTKEY"] = key("minioadmin", "ROOTKEY")
    assert "who is no user in the archive" in planned(archive).lost[0]
    found = planned(archive, root="minioadmin")
    assert found.lost == ()
    assert decided(found.directory, "ROOTKEY", Request("admin:GetCluster", "*")) is Decision.ALLOW
    assert planned(archive, found.directory, root="minioadmin").deeds == ()
    taken = ops.add_user(Directory(), "minioadmin", now_s=1.0)
    assert "without all rights" in planned(archive, taken, root="minioadmin").conflicts[0]


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"users": {"carla": {"secretKey": "another-one", "status": "enabled"}}}, CONFLICT),
        ({"users": {"CARLA": {"secretKey": "carla-secret", "status": "enabled"}}}, "is taken"),
        ({"users": {"root-key": {"secretKey": "carla-secret"}}}, "somebody else's"),
        ({"policies": {"reports": allow("s3:*")}}, "exists here with another text"),
        ({"group_mappings": {}}, "a group 'press' exists here with other policies"),
        ({"svcaccts": {"CARLAKEY": key("carla", "CARLAKEY", secretKey="x" * 9)}}, "another secret"),
        ({"svcaccts": {"CARLAKEY": key("dora", "CARLAKEY")}}, "somebody else's"),
    ],
)
def test_names_that_mean_something_else_here_are_conflicts(
    change: dict[str, Any], said: str
) -> None:
    first = planned().directory
    conflicts = planned({**identities(), **change}, first).conflicts
    assert said in "\n".join(conflicts)


def test_what_has_no_counterpart_is_named() -> None:
    archive = identities()
    archive["users"]["a/b"] = {"secretKey": "long-enough", "status": "enabled"}
    archive["users"]["brief"] = {"secretKey": "short", "status": "enabled"}
    archive["policies"]["tiers"] = allow("admin:SetTier", "admin:ServerInfo")
    archive["stsuser_mappings"] = {"uid=eva,dc=example": {"policy": "readwrite"}}
    archive["groups"]["press"]["status"] = "disabled"
    found = planned(archive)
    said = "\n".join(found.lost)
    for each in ("'a/b'", "'brief'", "does not serve admin:SetTier", "uid=eva", "group 'press'"):
        assert each in said
    assert found.directory.group_index["press"].policies == ()
    assert found.conflicts == ()


@pytest.mark.parametrize("through", ["user", "group", "group with an invalid name"])
def test_a_deny_that_is_not_imported_disables_the_users_whom_it_binds(through: str) -> None:
    """Their other policies would allow what it denies."""
    archive = identities()
    deny = {**allow("s3:GetObject")["Statement"][0], "Effect": "Deny"}
    if through != "group with an invalid name":
        deny["Condition"] = {"StringEquals": {"new:key": "x"}}
    archive["policies"]["careful"] = {"Version": "2012-10-17", "Statement": [deny]}
    if through == "user":
        archive["user_mappings"]["carla"]["policy"] += ",careful"
    else:
        archive["groups"][through] = {"status": "enabled", "members": ["carla"]}
        archive["group_mappings"][through] = {"policy": "careful"}
    found = planned(archive)
    assert lookup(found.directory, "carla") is None and lookup(found.directory, "CARLAKEY") is None
    assert "the user 'carla', who is disabled here" in "\n".join(found.lost)
    assert planned(archive, found.directory).deeds == ()
    # A user who was imported before gets nothing that the lost Deny might have limited.
    archive["user_mappings"]["carla"]["policy"] += ",readwrite"
    archive["svcaccts"]["NEWKEY"] = key("carla", "NEWKEY")
    later = planned(archive, planned().directory)
    assert "carla" not in " ".join(deed.said for deed in later.deeds)
    assert "the user 'carla' is enabled here" in later.surplus[0]


@pytest.mark.parametrize("name", ["consoleAdmin", "readwrite"])
def test_an_edited_built_in_policy_is_not_taken_for_ours(name: str) -> None:
    archive = identities()
    archive["policies"][name]["Statement"][-1]["Resource"] = ["arn:aws:s3:::other/*"]
    archive["user_mappings"]["carla"] = {"policy": name}
    new = planned(archive).directory
    assert new.user_index["carla"].policies == (f"minio-{name}",)
    assert decided(new, "carla", READ) is Decision.IMPLICIT_DENY


def test_the_order_within_a_policy_makes_no_conflict() -> None:
    def archive(order: int, last: str = "b/") -> dict[str, Any]:
        statements = [
            {
                "Effect": effect,
                "Action": ["s3:ListBucket", "s3:ListBucketVersions"][::order],
                "Resource": ["arn:aws:s3:::a", "arn:aws:s3:::b"][::order],
                "Condition": {"StringLike": {"s3:prefix": [effect, last][::order]}},
            }
            for effect in ("Allow", "Deny")[::order]
        ]
        found, document = identities(), {"Version": "2012-10-17", "Statement": statements}
        found["policies"]["reports"] = found["svcaccts"]["CARLAKEY"]["sessionPolicy"] = document
        return found

    first = planned(archive(1)).directory
    again = planned(archive(-1), first)
    assert (again.deeds, again.conflicts, again.outdated) == ((), (), ())
    assert len(planned(archive(-1, "c/"), first).conflicts) == 2


def test_lists_above_a_limit_are_refused() -> None:
    archive = identities()
    names = [f"p{number}" for number in range(policies.MAX_ATTACHED + 1)]
    archive["policies"] |= dict.fromkeys(names, allow("s3:GetObject"))
    for mappings, holder in (("user_mappings", "carla"), ("group_mappings", "press")):
        assert planned({**archive, mappings: {holder: {"policy": ",".join(names[1:])}}}).lost == ()
        with pytest.raises(LimitExceeded):
            planned({**archive, mappings: {holder: {"policy": ",".join(names)}}})


# ---- access keys that may less -------------------------------------------------------------------------
def test_a_key_with_a_policy_may_no_more_than_this_says() -> None:
    """Neither its user's rights nor a bucket's policy that names him make up for it."""
    archive = identities()
    own = allow("s3:ListBucket", "s3:GetObject", resource="arn:aws:s3:::reports*")
    archive["svcaccts"]["LESS"] = key("carla", "LESS", sessionPolicy=own)
    new = planned(archive).directory
    assert decided(new, "LESS", READ) is Decision.ALLOW
    assert decided(new, "LESS", LIST) is Decision.IMPLICIT_DENY  # his user may not
    new = policies.attach(new, "admin", user="carla")
    assert decided(new, "LESS", LIST) is Decision.ALLOW
    write = Request("s3:PutObject", "arn:aws:s3:::reports/may")
    assert decided(new, "LESS", write) is Decision.EXPLICIT_DENY
    found = lookup(new, "LESS")
    assert found is not None
    trust = {
        "Effect": "Allow",
        "Principal": {"AWS": found.principal.arn},
        "Action": "sts:AssumeRole",
    }
    role = Role(name="r", trust=json.dumps({"Statement": trust}), created_s=1.0)
    assert not may_assume(new, found.principal, new.account, role, {})
    other = lookup(new, "carla")
    assert other is not None and may_assume(new, other.principal, new.account, role, {})


def test_such_keys_are_stored_so_that_older_nodes_refuse_them() -> None:
    plain = ops.add_user(Directory(), "ann", now_s=1.0)
    old = AccessKey(id="OLD", secret="long-enough", created_s=1.0)
    assert stored.format_of(ops.add_access_key(plain, "ann", old)) == 1
    for change in ({"policy": json.dumps(allow("s3:*"))}, {"expires_s": 5.0}, {"title": "t"}):
        new = AccessKey(id="NEW", secret="long-enough", created_s=1.0, **change)  # type: ignore[arg-type]
        directory = ops.add_access_key(plain, "ann", new)
        assert stored.format_of(directory) == 3
        assert stored.decode(stored.encode(directory)) == directory
    with pytest.raises(MalformedPolicy):
        ops.add_access_key(
            plain, "ann", AccessKey(id="NEW", secret="s" * 8, created_s=1.0, policy="{")
        )


# ---- policies ------------------------------------------------------------------------------------------
def with_policy(*statements: dict[str, Any]) -> Directory:
    """Returns the imported identities, in which carla has these statements and nothing else."""
    archive = identities()
    archive["policies"]["only"] = {"Version": "2012-10-17", "Statement": list(statements)}
    archive["user_mappings"]["carla"] = {"policy": "only"}
    return planned(archive).directory


@pytest.mark.parametrize(
    ("element", "action", "administers"),
    [("Action", "admin:ListUsers", True), ("Action", "*", False), ("NotAction", "s3:Put*", False)],
)
def test_only_administrative_actions_allow_administration(
    element: str, action: str, administers: bool
) -> None:
    new = with_policy({"Effect": "Allow", element: [action], "Resource": "*"})
    assert (decided(new, "carla", Request("iam:ListUsers", "*")) is Decision.ALLOW) is administers
    assert (decided(new, "carla", READ) is Decision.ALLOW) is not administers
    assert decided(new, "carla", Request("iam:CreateUser", "*")) is Decision.IMPLICIT_DENY


def test_a_deny_of_minio_also_binds_what_an_aws_policy_allows() -> None:
    deny = {**allow("s3:DeleteObject")["Statement"][0], "Effect": "Deny"}
    purge = Request("s3:DeleteObjectVersion", READ.resource)
    new = policies.attach(with_policy(deny), "admin", user="carla")
    assert decided(new, "carla", purge) is Decision.EXPLICIT_DENY
    assert decided(new, "carla", READ) is Decision.ALLOW
    as_at_aws = policies.put_policy(new, "only", json.dumps({"Statement": [deny]}))
    assert decided(as_at_aws, "carla", purge) is Decision.ALLOW


def test_the_dialect_is_stored_so_that_older_nodes_refuse_it() -> None:
    text = translated(allow("s3:*")).text
    plain = ops.add_user(Directory(), "ann", now_s=1.0)
    own = AccessKey(id="NEW", secret="long-enough", created_s=1.0, policy=text)
    for directory in (
        policies.put_policy(plain, "p", text),
        policies.put_policy(plain, "p", text.replace("Dialect", "\\u0044ialect")),
        policies.put_inline(plain, plain.users[0], "p", text),
        ops.add_access_key(plain, "ann", own),
    ):
        assert stored.format_of(directory) == 4
        assert stored.decode(stored.encode(directory)) == directory


def test_a_bucket_policy_moves_with_its_bucket_and_leaves_out_what_minio_ignores() -> None:
    public = {
        **allow("s3:GetObject", resource="arn:aws:s3:::old/old/*")["Statement"][0],
        "Principal": "*",
    }
    named = {**public, "Principal": {"AWS": ["carla"]}}
    text, lost = bucket_policy(json.dumps({"Statement": [named, public]}), "old", into="new")
    assert [each["Resource"] for each in json.loads(text)["Statement"]] == [
        ["arn:aws:s3:::new/old/*"]
    ]
    assert len(lost) == 1 and "statement 1" in lost[0]
    assert bucket_policy(json.dumps({"Statement": [named]}), "old").text == ""
    with pytest.raises(MalformedPolicy, match="anonymous requests only"):
        parse(
            text.replace('"Principal":"*"', '"Principal":{"AWS":"000000000000"}'),
            PolicyKind.RESOURCE,
        )


@pytest.mark.parametrize(
    "document",
    [
        "text",
        {},
        {"Statement": ["x"]},
        allow("s3:GetObject", resource=None),
    ],
)
def test_a_policy_that_cannot_be_said_here_is_refused(document: Any) -> None:
    with pytest.raises(MalformedPolicy):
        translated(document)


# ---- archives ------------------------------------------------------------------------------------------
def test_our_own_archive_comes_back_as_it_went() -> None:
    archive = identities()
    archive["svcaccts"]["LESS"] = key(
        "carla",
        "LESS",
        sessionPolicy=allow("s3:*"),
        expiration="2031-01-02T03:04:05Z",
        status="off",
    )
    whole = policies.attach(planned(archive).directory, "admin", user="carla")
    assert whole.key_index["LESS"][1].status is KeyStatus.INACTIVE
    export, strange = minio_archive.read(minio_archive.write(whole))
    again = plan(Directory(), export, root="", root_key="", now_s=7.0)
    assert (strange, again.lost, again.conflicts) == ((), (), ())
    assert {*again.directory.users} == {*whole.users}
    assert again.directory.groups == whole.groups
    less = whole.key_index["LESS"][1]
    spaced = msgspec.structs.replace(less, policy=json.dumps(json.loads(less.policy), indent=4))
    same = plan(ops.change_access_key(whole, spaced), export, root="", root_key="", now_s=9.0)
    assert (same.deeds, same.conflicts) == ((), ())


def test_files_that_people_packed_again_are_read() -> None:
    files: dict[str, str | bytes] = {"__MACOSX/iam-assets/._users.json": b"\0\xff"}
    for name, value in identities().items():
        text = json.dumps(value, indent=2).replace("\n", "\r\n")
        files[f"my-iam-info\\iam-assets\\{name}.json"] = text.encode("utf-8-sig")
    assert minio_archive.read(packed(files)) == minio_archive.read(iam_archive())


@pytest.mark.parametrize(
    ("archive", "said"),
    [
        (iam_archive()[:-40], "no whole zip archive"),
        (b"users", "no whole zip archive"),
        (packed({"photos/versioning.xml": "<a/>"}), "settings of buckets"),
        (packed({"notes.txt": "hello"}), "no export of identities"),
        (packed({"a/users.json": "{}", "b/users.json": "{}"}), "in two folders"),
        (iam_archive({"users": ["carla"]}), "iam-assets/users.json"),
        (iam_archive({"users": {"carla": {"status": "asleep"}}}), "asleep"),
    ],
)
def test_an_archive_that_is_none_is_refused_by_what_is_wrong(archive: bytes, said: str) -> None:
    with pytest.raises(InvalidArchive, match=said):
        minio_archive.read(archive)


def test_a_small_archive_that_is_large_inside_is_refused_while_it_is_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "ARCHIVE_UNPACKED_BYTES", limits.MIB)
    bomb = packed({"iam-assets/users.json": b" " * (limits.MIB + 1)})
    assert len(bomb) < 10_000
    with pytest.raises(InvalidArchive, match="more than 1 MiB"):
        minio_archive.read(bomb)


def test_files_of_another_version_are_named() -> None:
    found = identities() | {"robots": {}}
    del found["svcaccts"]
    _, strange = minio_archive.read(iam_archive(found))
    assert [line.partition(",")[0] for line in strange] == [
        "iam-assets/robots.json",
        "svcaccts.json",
    ]


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A loaded machine is no cluster that cannot answer."""
    monkeypatch.setattr(limits, "CONSOLE_IDENTITY_TIMEOUT_S", 60.0)


# ---- the door ------------------------------------------------------------------------------------------
async def sent(
    console: Console, archive: bytes, who: tuple[str, str] | None = None, **query: str
) -> httpx.Response:
    access = {} if who is None else {"access_key": who[0], "secret": who[1]}
    return await console.signed(
        "POST",
        "/admin/v1/identities/import",
        query=tuple(query.items()),
        payload=hashlib.sha256(archive).hexdigest(),
        sends=archive,
        **access,
    )


async def test_an_import_is_one_change_or_none() -> None:
    console = Console()
    dry = await sent(console, iam_archive(), dry_run="true")
    assert dry.status_code == 200 and "user carla" in dry.json()["done"]
    assert "secret" not in dry.text
    assert (await console.signed("GET", "/admin/v1/users")).json()["users"] == []
    lossy = identities()
    lossy["stsuser_mappings"] = {"uid=eva": {"policy": "readwrite"}}
    refused = await sent(console, iam_archive(lossy))
    assert (refused.status_code, refused.json()["code"]) == (409, "ImportRefused")
    assert "uid=eva" in refused.json()["message"]
    assert (await console.signed("GET", "/admin/v1/users")).json()["users"] == []
    assert (await sent(console, iam_archive(lossy), partial="true")).json()["done"] == dry.json()[
        "done"
    ]
    # Now they are people here.
    own = await console.signed("GET", "/admin/v1/users", access_key="carla", secret="carla-secret")
    assert own.json()["code"] == "AccessDenied"
    assert (await sent(console, iam_archive(), ("carla", "carla-secret"))).status_code == 403
    assert (await sent(console, iam_archive())).json()["done"] == []


async def test_who_may_import_may_do_each_part_of_it() -> None:
    console = Console()
    assert (await sent(console, iam_archive())).status_code == 200
    rights = {
        "Version": "2012-10-17",
        "Statement": [
            {"Effect": "Allow", "Action": "iam:*", "Resource": "*"},
            {"Effect": "Deny", "Action": "iam:AttachGroupPolicy", "Resource": "*"},
        ],
    }
    body = {"name": "people", "document": rights}
    assert (await console.signed("POST", "/admin/v1/policies", body)).status_code == 201
    path = "/admin/v1/users/carla/policies/people"
    assert (await console.signed("PUT", path)).status_code == 204
    archive = identities()
    archive["groups"]["more"] = archive["groups"]["press"]
    assert (await sent(console, iam_archive(archive), ("carla", "carla-secret"))).status_code == 200
    archive["groups"]["most"] = archive["groups"]["press"]
    archive["group_mappings"]["most"] = {"policy": "readwrite"}
    refused = await sent(console, iam_archive(archive), ("carla", "carla-secret"))
    assert refused.status_code == 403 and "iam:AttachGroupPolicy" in refused.json()["message"]


async def test_a_key_ends_when_it_said() -> None:
    console = Console()
    archive = identities()
    archive["svcaccts"]["BRIEF"] = key("carla", "BRIEF", expiration="2001-01-01T00:00:00Z")
    archive["user_mappings"]["carla"] = {"policy": "consoleAdmin"}
    assert (await sent(console, iam_archive(archive))).status_code == 200
    for access_key, expected in (("BRIEF", "InvalidAccessKeyId"), ("CARLAKEY", None)):
        answer = await console.signed(
            "GET", "/admin/v1/users", access_key=access_key, secret=f"{access_key}-secret"
        )
        assert answer.json().get("code") == expected, answer.text
