"""An import keeps the names, secrets and numbers of keys that MinIO accepts, and grants nothing more through them."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from iam import directory as ops
from iam import stored
from iam.claim import RequestParts
from iam.claim_parser import parse
from iam.decide import find_credential
from iam.errors import InvalidName, LimitExceeded
from iam.imports import ImportPlan, plan_import
from iam.model import ROOT, AccessKey, Directory, KeyStatus, owner_display_name
from iam.principals import parse_account_principal
from iam.row_map import run_steps
from node.services.identity import minio_archive
from tests.fakes.minio_archives import iam_archive, iam_export, service_account

USERS = ("root", "Backup", "backup", "a+b@example.com", "Jürgen", "a#b", "x:root", "n" * 100)
GROUPS = ("Dev Team", "dev team", "Büro")
SECRETS = ("with some spaces ", "äöüß", "from-a-file\n", "s" * 300)


def plan(archive: dict[str, Any], directory: Directory | None = None, root: str = "") -> ImportPlan:
    export, _ = minio_archive.read_archive(iam_archive(archive))
    return plan_import(directory or Directory(), export, root=root, root_key="root-key", now_s=7.0)


def build_archive() -> dict[str, Any]:
    archive = iam_export()
    archive["users"] |= {name: {"secretKey": f"{name}-secret"} for name in USERS}
    archive["groups"] |= {
        name: {"members": [user]} for name, user in zip(GROUPS, USERS, strict=False)
    }
    archive["user_mappings"]["Backup"] = {"policy": "readwrite"}
    archive["svcaccts"] |= {
        f"k+/{n}": service_account("carla", f"k+/{n}", secretKey=SECRETS[n % len(SECRETS)])
        for n in range(24)
    }
    return archive


def test_everything_is_imported_stored_exported_and_imported_again() -> None:
    found = plan(build_archive())
    assert found.lost == found.conflicts == ()
    new = found.directory
    assert {*new.user_index} > {*USERS} and {*new.group_index} > {*GROUPS}
    assert [new.credential_index[f"k+/{n}"].secret for n in range(24)] == [*SECRETS] * 6
    assert stored.decode(stored.encode(new)) == new
    again = plan(build_archive(), new)
    assert again.steps == again.conflicts == ()
    export, _ = minio_archive.read_archive(run_steps(minio_archive.write_archive(new)))
    copy = plan_import(Directory(), export, root="", root_key="", now_s=7.0).directory
    assert ({*copy.users}, {*copy.groups}) == ({*new.users}, {*new.groups})


def test_namesakes_share_no_rights() -> None:
    new = plan(build_archive()).directory
    principals = {name: new.credential_index[name].principal for name in USERS}
    assert len({ROOT.owner, *(each.owner for each in principals.values())}) == len(USERS) + 1
    assert [owner_display_name(each.owner) for each in principals.values()] == [*USERS]
    assert not any(
        each.is_root or parse_account_principal(each.arn) for each in principals.values()
    )
    assert new.user_index["backup"].policies == new.user_index["root"].policies == ()
    assert [new.list_group_names(name) for name in USERS[:3]] == [(name,) for name in GROUPS]


def test_the_root_of_the_source_may_be_named_root() -> None:
    archive = iam_export()
    archive["svcaccts"]["KEY"] = service_account("root", "KEY")
    found = plan(archive, root="root")
    assert found.lost == found.conflicts == ()
    assert found.directory.credential_index["KEY"].principal.owner != ROOT.owner


def test_a_name_that_differs_only_in_case_from_one_made_here_is_a_conflict() -> None:
    here = ops.add_group(ops.add_user(Directory(), "BACKUP", now_s=1.0), "PRESS", now_s=1.0)
    assert len(plan(build_archive(), here).conflicts) == 3


@pytest.mark.parametrize("name", ["path/user", "a\0b", "line\n", "..", "n" * 129])
def test_a_name_that_is_ambiguous_or_cannot_be_stored_is_reported(name: str) -> None:
    archive = iam_export()
    archive["users"][name], archive["groups"][name] = {"secretKey": "long-enough"}, {}
    assert len(plan(archive).lost) == 2


def test_imported_identities_can_be_changed_but_new_ones_keep_the_usual_rules() -> None:
    new = plan(build_archive()).directory
    key = msgspec.structs.replace(new.key_index["k+/0"][1], status=KeyStatus.INACTIVE)
    assert find_credential(ops.change_access_key(new, key), "k+/0") is None
    assert ops.change_group(new, "Dev Team", new="Dev Team", path="/a/")
    spare = AccessKey(id="SPARE", secret="long-enough", created_s=9.0)
    assert find_credential(ops.add_access_key(new, "carla", spare), "SPARE")
    with pytest.raises(InvalidName):
        ops.change_access_key(new, msgspec.structs.replace(key, secret="other spaces"))
    with pytest.raises(LimitExceeded):
        for number in range(ops.MAX_ACCESS_KEYS):
            new = ops.add_access_key(new, "root", msgspec.structs.replace(spare, id=f"KEY{number}"))


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
@pytest.mark.parametrize(
    "header",
    [
        "AWS Jürgen:signature",
        "AWS4-HMAC-SHA256 Credential=Jürgen/20300101/r/s3/aws4_request, SignedHeaders=host, Signature=0",
    ],
)
def test_an_access_key_in_a_header_may_have_any_letter(header: str, encoding: str) -> None:
    headers = [
        (b"authorization", header.encode(encoding)),
        (b"x-amz-date", b"20300101T000000Z"),
        (b"x-amz-content-sha256", b"UNSIGNED-PAYLOAD"),
    ]
    assert parse(RequestParts("GET", b"/", b"", headers), sigv2_header=True).access_key == "Jürgen"
