"""Tests the import of MinIO and RustFS identities, which is atomic and never grants additional permissions."""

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
from iam.decide import authorize, find_credential, may_assume_role
from iam.document import PolicyKind, parse
from iam.errors import LimitExceeded, MalformedPolicy
from iam.evaluate import Decision, Request
from iam.foreign_policies import translate_bucket_policy, translate_policy
from iam.imports import ImportPlan, plan_import
from iam.model import AccessKey, Directory, KeyStatus, Role
from iam.row_map import run_steps
from node.base import limits
from node.base.model.archives import InvalidArchive
from node.services.identity import minio_archive
from tests.fakes.console_server import Console
from tests.fakes.minio_archives import (
    NEVER,
    allow_policy,
    iam_archive,
    iam_export,
    service_account,
    to_rustfs_format,
    zip_files,
)
from tests.fakes.unthrottled_iam import unthrottled_iam  # noqa: F401

READ = Request("s3:GetObject", "arn:aws:s3:::reports/may")
LIST = Request("s3:ListBucket", "arn:aws:s3:::reports")
CONFLICT = "user 'carla' already exists with a different secret"


def planned(
    archive: dict[str, Any] | None = None, directory: Directory | None = None, root: str = ""
) -> ImportPlan:
    export, unexpected = minio_archive.read_archive(iam_archive(archive))
    assert unexpected == ()
    return plan_import(directory or Directory(), export, root=root, root_key="root-key", now_s=7.0)


def decided(directory: Directory, access_key: str, request: Request) -> Decision:
    found = find_credential(directory, access_key)
    assert found is not None
    return authorize(directory, found.principal, request)


# ---- users, groups and keys ----------------------------------------------------------------------
def test_existing_access_keys_keep_working() -> None:
    found = planned()
    assert found.lost == found.conflicts == ()
    new = found.directory
    assert [user.name for user in new.users] == ["carla", "dora"]
    assert new.key_index["carla"][1].secret == "carla-secret"
    assert new.key_index["CARLAKEY"][0].name == "carla"
    assert new.key_index["CARLAKEY"][1].title == "backup"
    assert find_credential(new, "dora") is None  # disabled in the archive
    assert new.group_index["press"].members == ("dora",)
    assert new.group_index["press"].policies == ("readwrite",)
    assert decided(new, "CARLAKEY", READ) is Decision.ALLOW
    assert stored.decode(stored.encode(new)) == new


def test_imported_policy_keeps_its_meaning_despite_a_name_clash() -> None:
    """MinIO's `readonly` does not allow listing, but Holdfast's does."""
    new = planned().directory
    assert new.user_index["carla"].policies == ("reports", "minio-readonly")
    assert decided(new, "carla", LIST) is Decision.IMPLICIT_DENY
    assert not {"writeonly", "diagnostics", "minio-writeonly"} & {p.name for p in new.policies}


def test_rustfs_archive_gives_the_same_result() -> None:
    """The archive is from an early RustFS version. Later versions use MinIO's format."""
    theirs, minios = planned(to_rustfs_format(iam_export())), planned()
    assert (theirs.lost, theirs.conflicts) == ((), ())
    assert [step.said for step in theirs.steps] == [step.said for step in minios.steps]
    new, same = theirs.directory, minios.directory
    assert {each.name: json.loads(each.document) for each in new.policies} == {
        each.name: json.loads(each.document) for each in same.policies
    }
    assert new.key_index["CARLAKEY"][1].expires_s == datetime(2999, 1, 1, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("2030-01-31T00:00:00Z", 1896048000.0),
        ("2030-01-31 00:00:00.0 +00:00:00", 1896048000.0),
        ("2030-01-31T02:00:00.123456789+02:00", 1896048000.123456),
        ("0001-01-01T00:00:00Z", 0.0),
        (NEVER, 0.0),
        (None, 0.0),
    ],
)
def test_access_key_expiration_formats(text: str | None, seconds: float) -> None:
    found = {
        **iam_export(),
        "svcaccts": {"CARLAKEY": service_account("carla", "CARLAKEY", expiration=text)},
    }
    assert planned(found).directory.key_index["CARLAKEY"][1].expires_s == pytest.approx(seconds)


def test_status_is_case_insensitive_and_validated() -> None:
    found = iam_export()
    found["users"]["dora"]["status"] = " Disabled"
    assert not planned(found).directory.user_index["dora"].enabled
    found["users"]["dora"]["status"] = "away"
    with pytest.raises(InvalidArchive, match=r"'dora'.*'away'"):
        planned(found)


def test_invalid_date_is_reported() -> None:
    found = {
        **iam_export(),
        "svcaccts": {"CARLAKEY": service_account("carla", "CARLAKEY", expiration="31.1.2030")},
    }
    with pytest.raises(InvalidArchive, match=r"'CARLAKEY'.*invalid expiration.*'31.1.2030'"):
        planned(found)


def test_repeated_import_adds_only_new_entities() -> None:
    first = planned().directory
    again = planned(directory=first)
    assert again.steps == () and again.directory is first
    later = iam_export()
    later["users"]["emil"] = {"secretKey": "emil-secret", "status": "enabled"}
    later["groups"]["press"]["members"].append("emil")
    steps = planned(later, first).steps
    assert [step.action for step in steps] == [
        "iam:CreateUser",
        "iam:CreateAccessKey",
        "iam:AddUserToGroup",
    ]


def test_root_keys_need_the_root_user_name() -> None:
    archive = iam_export()
    archive["svcaccts"]["ROOTKEY"] = service_account("minioadmin", "ROOTKEY")
    assert "not a user in the archive" in planned(archive).lost[0]
    found = planned(archive, root="minioadmin")
    assert found.lost == ()
    assert decided(found.directory, "ROOTKEY", Request("admin:GetCluster", "*")) is Decision.ALLOW
    assert planned(archive, found.directory, root="minioadmin").steps == ()
    taken = ops.add_user(Directory(), "minioadmin", now_s=1.0)
    assert "not an administrator" in planned(archive, taken, root="minioadmin").conflicts[0]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"users": {"carla": {"secretKey": "another-one", "status": "enabled"}}}, CONFLICT),
        ({"users": {"CARLA": {"secretKey": "carla-secret", "status": "enabled"}}}, "already used"),
        ({"users": {"root-key": {"secretKey": "carla-secret"}}}, "another user"),
        ({"policies": {"reports": allow_policy("s3:*")}}, "different document"),
        ({"group_mappings": {}}, "'press' already exists with different policies"),
        (
            {"svcaccts": {"CARLAKEY": service_account("carla", "CARLAKEY", secretKey="x" * 9)}},
            "different secret",
        ),
        ({"svcaccts": {"CARLAKEY": service_account("dora", "CARLAKEY")}}, "another user"),
    ],
)
def test_name_clashes_are_conflicts(change: dict[str, Any], expected: str) -> None:
    first = planned().directory
    conflicts = planned({**iam_export(), **change}, first).conflicts
    assert expected in "\n".join(conflicts)


def test_unsupported_entities_are_reported() -> None:
    archive = iam_export()
    archive["users"]["a/b"] = {"secretKey": "long-enough", "status": "enabled"}
    archive["users"]["brief"] = {"secretKey": "short", "status": "enabled"}
    archive["policies"]["tiers"] = allow_policy("admin:SetTier", "admin:ServerInfo")
    archive["stsuser_mappings"] = {"uid=eva,dc=example": {"policy": "readwrite"}}
    archive["groups"]["press"]["status"] = "disabled"
    found = planned(archive)
    lost = "\n".join(found.lost)
    for each in ("'a/b'", "'brief'", "does not serve admin:SetTier", "uid=eva", "group 'press'"):
        assert each in lost
    assert found.directory.group_index["press"].policies == ()
    assert found.conflicts == ()


@pytest.mark.parametrize("through", ["user", "group", "invalid/name"])
def test_a_deny_that_is_not_imported_disables_the_users_whom_it_binds(through: str) -> None:
    """Their other policies would otherwise allow what it denies."""
    archive = iam_export()
    deny = {**allow_policy("s3:GetObject")["Statement"][0], "Effect": "Deny"}
    if through != "invalid/name":
        deny["Condition"] = {"StringEquals": {"new:key": "x"}}
    archive["policies"]["careful"] = {"Version": "2012-10-17", "Statement": [deny]}
    if through == "user":
        archive["user_mappings"]["carla"]["policy"] += ",careful"
    else:
        archive["groups"][through] = {"status": "enabled", "members": ["carla"]}
        archive["group_mappings"][through] = {"policy": "careful"}
    found = planned(archive)
    assert (
        find_credential(found.directory, "carla") is None
        and find_credential(found.directory, "CARLAKEY") is None
    )
    assert "the user 'carla', who is disabled here" in "\n".join(found.lost)
    assert planned(archive, found.directory).steps == ()
    # A user who was imported before gets nothing that the lost Deny might have limited.
    archive["user_mappings"]["carla"]["policy"] += ",readwrite"
    archive["svcaccts"]["NEWKEY"] = service_account("carla", "NEWKEY")
    later = planned(archive, planned().directory)
    assert "carla" not in " ".join(step.said for step in later.steps)
    assert "the user 'carla' is enabled here" in later.surplus[0]


@pytest.mark.parametrize("name", ["consoleAdmin", "readwrite"])
def test_an_edited_built_in_policy_is_not_taken_for_ours(name: str) -> None:
    archive = iam_export()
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
        found, document = iam_export(), {"Version": "2012-10-17", "Statement": statements}
        found["policies"]["reports"] = found["svcaccts"]["CARLAKEY"]["sessionPolicy"] = document
        return found

    first = planned(archive(1)).directory
    again = planned(archive(-1), first)
    assert (again.steps, again.conflicts, again.outdated) == ((), (), ())
    assert len(planned(archive(-1, "c/"), first).conflicts) == 2


def test_lists_above_a_limit_are_refused() -> None:
    archive = iam_export()
    names = [f"p{number}" for number in range(policies.MAX_IMPORTED_ATTACHED + 1)]
    archive["policies"] |= dict.fromkeys(names, allow_policy("s3:GetObject"))
    for mappings, holder in (("user_mappings", "carla"), ("group_mappings", "press")):
        assert planned({**archive, mappings: {holder: {"policy": ",".join(names[1:])}}}).lost == ()
        with pytest.raises(LimitExceeded):
            planned({**archive, mappings: {holder: {"policy": ",".join(names)}}})


# ---- restricted access keys ----------------------------------------------------------------------
def test_key_policy_limits_the_access_key() -> None:
    """Neither the user's permissions nor a resource policy that names the user can extend it."""
    archive = iam_export()
    own = allow_policy("s3:ListBucket", "s3:GetObject", resource="arn:aws:s3:::reports*")
    archive["svcaccts"]["LESS"] = service_account("carla", "LESS", sessionPolicy=own)
    new = planned(archive).directory
    assert decided(new, "LESS", READ) is Decision.ALLOW
    assert decided(new, "LESS", LIST) is Decision.IMPLICIT_DENY  # the user is not allowed to
    new = policies.attach(new, "admin", user="carla")
    assert decided(new, "LESS", LIST) is Decision.ALLOW
    write = Request("s3:PutObject", "arn:aws:s3:::reports/may")
    assert decided(new, "LESS", write) is Decision.EXPLICIT_DENY
    found = find_credential(new, "LESS")
    assert found is not None
    trust = {
        "Effect": "Allow",
        "Principal": {"AWS": found.principal.arn},
        "Action": "sts:AssumeRole",
    }
    role = Role(name="r", trust=json.dumps({"Statement": trust}), created_s=1.0)
    assert not may_assume_role(new, found.principal, new.account, role, {})
    other = find_credential(new, "carla")
    assert other is not None and may_assume_role(new, other.principal, new.account, role, {})


def test_restricted_keys_use_a_format_that_older_nodes_refuse() -> None:
    plain = ops.add_user(Directory(), "ann", now_s=1.0)
    old = AccessKey(id="OLD", secret="long-enough", created_s=1.0)
    assert stored.oldest_sufficient_format(ops.add_access_key(plain, "ann", old)) == 1
    for change in (
        {"policy": json.dumps(allow_policy("s3:*"))},
        {"expires_s": 5.0},
        {"title": "t"},
    ):
        new = AccessKey(id="NEW", secret="long-enough", created_s=1.0, **change)  # type: ignore[arg-type]
        directory = ops.add_access_key(plain, "ann", new)
        assert stored.oldest_sufficient_format(directory) == 3
        assert stored.decode(stored.encode(directory)) == directory
    with pytest.raises(MalformedPolicy):
        ops.add_access_key(
            plain, "ann", AccessKey(id="NEW", secret="s" * 8, created_s=1.0, policy="{")
        )


# ---- policies ------------------------------------------------------------------------------------------
def with_policy(*statements: dict[str, Any]) -> Directory:
    """Returns the imported identities, in which carla has these statements and nothing else."""
    archive = iam_export()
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
    deny = {**allow_policy("s3:DeleteObject")["Statement"][0], "Effect": "Deny"}
    purge = Request("s3:DeleteObjectVersion", READ.resource)
    new = policies.attach(with_policy(deny), "admin", user="carla")
    assert decided(new, "carla", purge) is Decision.EXPLICIT_DENY
    assert decided(new, "carla", READ) is Decision.ALLOW
    as_at_aws = policies.put_policy(new, "only", json.dumps({"Statement": [deny]}))
    assert decided(as_at_aws, "carla", purge) is Decision.ALLOW


def test_the_dialect_is_stored_so_that_older_nodes_refuse_it() -> None:
    text = translate_policy(allow_policy("s3:*")).text
    plain = ops.add_user(Directory(), "ann", now_s=1.0)
    own = AccessKey(id="NEW", secret="long-enough", created_s=1.0, policy=text)
    for directory in (
        policies.put_policy(plain, "p", text),
        policies.put_policy(plain, "p", text.replace("Dialect", "\\u0044ialect")),
        policies.put_inline_policy(plain, plain.users[0], "p", text),
        ops.add_access_key(plain, "ann", own),
    ):
        assert stored.oldest_sufficient_format(directory) == 4
        assert stored.decode(stored.encode(directory)) == directory


def test_a_bucket_policy_moves_with_its_bucket_and_leaves_out_what_minio_ignores() -> None:
    public = {
        **allow_policy("s3:GetObject", resource="arn:aws:s3:::old/old/*")["Statement"][0],
        "Principal": "*",
    }
    named = {**public, "Principal": {"AWS": ["carla"]}}
    text, lost = translate_bucket_policy(
        json.dumps({"Statement": [named, public]}), "old", into="new"
    )
    assert [each["Resource"] for each in json.loads(text)["Statement"]] == [
        ["arn:aws:s3:::new/old/*"]
    ]
    assert len(lost) == 1 and "statement 1" in lost[0]
    assert translate_bucket_policy(json.dumps({"Statement": [named]}), "old").text == ""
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
        allow_policy("s3:GetObject", resource=None),
    ],
)
def test_untranslatable_policy_is_refused(document: Any) -> None:
    with pytest.raises(MalformedPolicy):
        translate_policy(document)


# ---- archives ------------------------------------------------------------------------------------------
def test_exported_archive_round_trips() -> None:
    archive = iam_export()
    archive["svcaccts"]["LESS"] = service_account(
        "carla",
        "LESS",
        sessionPolicy=allow_policy("s3:*"),
        expiration="2031-01-02T03:04:05Z",
        status="off",
    )
    whole = policies.attach(planned(archive).directory, "admin", user="carla")
    assert whole.key_index["LESS"][1].status is KeyStatus.INACTIVE
    export, unexpected = minio_archive.read_archive(run_steps(minio_archive.write_archive(whole)))
    again = plan_import(Directory(), export, root="", root_key="", now_s=7.0)
    assert (unexpected, again.lost, again.conflicts) == ((), (), ())
    assert {*again.directory.users} == {*whole.users}
    assert again.directory.groups == whole.groups
    less = whole.key_index["LESS"][1]
    spaced = msgspec.structs.replace(less, policy=json.dumps(json.loads(less.policy), indent=4))
    same = plan_import(
        ops.change_access_key(whole, spaced), export, root="", root_key="", now_s=9.0
    )
    assert (same.steps, same.conflicts) == ((), ())


def test_repacked_archive_is_read() -> None:
    files: dict[str, str | bytes] = {"__MACOSX/iam-assets/._users.json": b"\0\xff"}
    for name, value in iam_export().items():
        text = json.dumps(value, indent=2).replace("\n", "\r\n")
        files[f"my-iam-info\\iam-assets\\{name}.json"] = text.encode("utf-8-sig")
    assert minio_archive.read_archive(zip_files(files)) == minio_archive.read_archive(iam_archive())


@pytest.mark.parametrize(
    ("archive", "expected"),
    [
        (iam_archive()[:-40], "not a complete zip"),
        (b"users", "not a complete zip"),
        (zip_files({"photos/versioning.xml": "<a/>"}), "bucket settings"),
        (zip_files({"notes.txt": "hello"}), "not an IAM export"),
        (zip_files({"a/users.json": "{}", "b/users.json": "{}"}), "in two folders"),
        (iam_archive({"users": ["carla"]}), "iam-assets/users.json"),
        (iam_archive({"users": {"carla": {"status": "asleep"}}}), "asleep"),
    ],
)
def test_invalid_archive_is_refused_with_the_reason(archive: bytes, expected: str) -> None:
    with pytest.raises(InvalidArchive, match=expected):
        minio_archive.read_archive(archive)


def test_unpacked_size_is_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "ARCHIVE_UNPACKED_BYTES", limits.MIB)
    bomb = zip_files({"iam-assets/users.json": b" " * (limits.MIB + 1)})
    assert len(bomb) < 10_000
    with pytest.raises(InvalidArchive, match="exceeds 1 MiB"):
        minio_archive.read_archive(bomb)


def test_unknown_and_missing_files_are_reported() -> None:
    found = iam_export() | {"robots": {}}
    del found["svcaccts"]
    _, unexpected = minio_archive.read_archive(iam_archive(found))
    assert [line.split()[0] for line in unexpected] == [
        "iam-assets/robots.json",
        "svcaccts.json",
    ]


@pytest.fixture(autouse=True)
def long_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Prevents timeouts on a busy machine."""
    monkeypatch.setattr(limits, "CONSOLE_IDENTITY_TIMEOUT_S", 60.0)


# ---- admin API -----------------------------------------------------------------------------------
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


async def test_import_is_atomic() -> None:
    console = Console()
    dry = await sent(console, iam_archive(), dry_run="true")
    assert dry.status_code == 200 and "user carla" in dry.json()["done"]
    assert "secret" not in dry.text
    assert (await console.signed("GET", "/admin/v1/users")).json()["users"] == []
    lossy = iam_export()
    lossy["stsuser_mappings"] = {"custom:eva": {"policy": "readwrite"}}
    refused = await sent(console, iam_archive(lossy))
    assert (refused.status_code, refused.json()["code"]) == (409, "ImportRefused")
    assert "custom:eva" in refused.json()["message"]
    assert (await console.signed("GET", "/admin/v1/users")).json()["users"] == []
    assert (await sent(console, iam_archive(lossy), partial="true")).json()["done"] == dry.json()[
        "done"
    ]
    # The imported users can now authenticate.
    own = await console.signed("GET", "/admin/v1/users", access_key="carla", secret="carla-secret")
    assert own.json()["code"] == "AccessDenied"
    assert (await sent(console, iam_archive(), ("carla", "carla-secret"))).status_code == 403
    assert (await sent(console, iam_archive())).json()["done"] == []


async def test_import_needs_permission_for_each_step() -> None:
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
    archive = iam_export()
    archive["groups"]["more"] = archive["groups"]["press"]
    assert (await sent(console, iam_archive(archive), ("carla", "carla-secret"))).status_code == 200
    archive["groups"]["most"] = archive["groups"]["press"]
    archive["group_mappings"]["most"] = {"policy": "readwrite"}
    refused = await sent(console, iam_archive(archive), ("carla", "carla-secret"))
    assert refused.status_code == 403 and "iam:AttachGroupPolicy" in refused.json()["message"]


async def test_imported_key_expires() -> None:
    console = Console()
    archive = iam_export()
    archive["svcaccts"]["BRIEF"] = service_account(
        "carla", "BRIEF", expiration="2001-01-01T00:00:00Z"
    )
    archive["user_mappings"]["carla"] = {"policy": "consoleAdmin"}
    assert (await sent(console, iam_archive(archive))).status_code == 200
    for access_key, expected in (("BRIEF", "InvalidAccessKeyId"), ("CARLAKEY", None)):
        answer = await console.signed(
            "GET", "/admin/v1/users", access_key=access_key, secret=f"{access_key}-secret"
        )
        assert answer.json().get("code") == expected, answer.text
