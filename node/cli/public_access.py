"""`holdfast bucket public` and `private`: let everyone download from a bucket or folder, and end that again."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from itertools import islice
from typing import Annotated

import typer
from defusedxml.ElementTree import fromstring

from node.base.errors import ConfigError
from node.cli.admin_requests import AdminApi
from node.cli.bucket_folders import (
    Folder,
    FolderPath,
    is_known_empty,
    iter_versions,
    parse_folder,
    reject_wildcard,
)
from node.cli.client import RequestFailed
from node.cli.declare.bucket_settings import BucketClient, bucket_path
from node.cli.public_policy import DOWNLOAD, LIST, LOCATE, PublicPolicy, Statement
from node.cli.public_urls import build_object_path, warn_if_local
from node.cli.terminal_output import print_line

MAX_ACLS_CHECKED = 1000  # each takes a request
_POLICY = (("policy", ""),)
_PUBLIC_GROUPS = ("/global/AllUsers", "/global/AuthenticatedUsers")
_IN_CONSOLE = "in the console, under the bucket's Settings > Permissions"


def make_public(
    api: AdminApi,
    path: FolderPath,
    listing: Annotated[
        bool, typer.Option("--list", help="Also let everyone list the names of the objects.")
    ] = False,
) -> None:
    """Let everyone download from a bucket or folder, without a key.

    It applies to present and future objects, and never allows uploads. To share one object for a limited time, use
    `holdfast share`.
    """
    folder, client = parse_folder(path), BucketClient(api.config)
    policy = fetch_policy(client, folder.bucket)
    blocked = fetch_blocks(client, folder.bucket) & {"BlockPublicPolicy", "RestrictPublicBuckets"}
    if blocked:
        raise RequestFailed(
            f"{folder.bucket} cannot be made public, because Block Public Access is on for it "
            f"({', '.join(sorted(blocked))}). Nothing was changed. Turn it off {_IN_CONSOLE}, and try again"
        )
    name = folder.prefix.removesuffix("/")
    if name and not path.endswith("/") and client.has_object(folder.bucket, name):
        raise ConfigError(
            f"{path} is an object, not a folder. To share it, use `holdfast share {shlex.quote(path)}`. "
            "If you mean a folder of that name, add a slash."
        )
    reject_wildcard(client, folder)
    before = policy.encode()
    policy.publish(folder.prefix, listing=listing)
    is_changed = policy.encode() != before
    if is_changed:
        _save_policy(client, policy)
    print_line(
        f"{folder} is {'now' if is_changed else 'already'} public: anyone can download its objects."
    )
    if listing:
        print_line("Anyone can also list their names.")
    elif any(policy.iter_exposing(folder.prefix, by_listing=True)):
        print_line("Another statement of the bucket policy may also let anyone list their names.")
    else:
        print_line("Their names cannot be listed without a key. To allow that, add --list.")
    base = api.config.public_s3
    print_line(f"URL: {base}{build_object_path(folder.bucket, folder.prefix)}OBJECT")
    print_line(f"To undo this, run `holdfast bucket private {folder.argument}`.")
    if folder.prefix and is_known_empty(client, folder):
        print_line(f"Note: {folder} has no objects yet. If it should, check its name.", err=True)
    if any(each.get("Effect") == "Deny" for each in policy.statements):
        print_line("Note: the Deny statements of the bucket policy still apply.", err=True)
    warn_if_local(base)


def make_private(api: AdminApi, path: FolderPath) -> None:
    """End public access to a bucket or folder, and the folders in it.

    It then checks the result, and fails if another policy statement or an ACL still gives everyone access. Links from
    `holdfast share` keep working until they expire.
    """
    folder, client = parse_folder(path), BucketClient(api.config)
    policy = fetch_policy(client, folder.bucket)
    removed = policy.unpublish(folder.prefix)
    if removed:
        _save_policy(client, policy)
        policy = fetch_policy(client, folder.bucket)
    else:
        reject_wildcard(client, folder)
    blocks = fetch_blocks(client, folder.bucket)
    reasons = [
        *_explain_statements(policy, folder, blocks),
        *_explain_acls(client, folder, blocks),
    ]
    if not reasons:
        print_line(f"{folder} is {'now' if removed else 'already'} private: access needs a key.")
        _print_what_stays_public(policy, blocks)
        return
    for prefix in sorted({grant.prefix for grant in removed}):
        print_line(f"Removed the statements that published {Folder(folder.bucket, prefix)}.")
    for reason in dict.fromkeys(reasons):
        print_line(reason, err=True)
    is_certain = any(
        policy.read_grants(each) for each in _list_exposing(policy, folder.prefix, blocks)
    )
    raise RequestFailed(
        f"{folder} {'is still' if is_certain else 'may still be'} public: see above"
    )


def describe_public_access(client: BucketClient, bucket: str) -> Iterator[str]:
    """Yields the lines of `holdfast bucket show`. It does not read the ACLs of objects."""
    policy, blocks = fetch_policy(client, bucket), fetch_blocks(client, bucket)
    lines = []
    if "RestrictPublicBuckets" not in blocks:
        verbs = {DOWNLOAD: "download from", LIST: "list"}
        lines += [
            f"yes: anyone can {verbs[action]} {Folder(bucket, prefix)}"
            for action, prefix in dict.fromkeys(policy.list_grants())
            if action != LOCATE
        ]
    if any(not policy.read_grants(each) for each in _list_exposing(policy, "", blocks)):
        lines.append("yes: a custom statement of the bucket policy gives access without a key")
    if _are_public_acls_in_force(client, bucket, blocks):
        if _has_public_acl(client, bucket_path(bucket)):
            lines.append("yes: the bucket's ACL gives everyone access")
        lines.append("ACLs are enabled, so single objects may be public")
    yield from lines or ["no (Block Public Access is on)" if blocks else "no"]


def fetch_policy(client: BucketClient, bucket: str) -> PublicPolicy:
    return PublicPolicy.parse(bucket, client.get_document(bucket, "policy"))


def fetch_blocks(client: BucketClient, bucket: str) -> set[str]:
    """Returns the settings of Block Public Access that are on."""
    return {name for name, on in client.get_setting(bucket, "public_access").items() if on is True}


def _save_policy(client: BucketClient, policy: PublicPolicy) -> None:
    method, data = ("PUT", policy.encode()) if policy.statements else ("DELETE", b"")
    try:
        client.request(method, bucket_path(policy.bucket), _POLICY, data)
    except RequestFailed as error:
        # For example, another statement names a deleted user, or Block Public Access refuses what remains.
        if error.code != "MalformedPolicy" and "BlockPublicPolicy" not in error.reason:
            raise
        raise RequestFailed(
            f"nothing was changed, because the node refuses the rest of the bucket policy: {error.reason}. "
            f"Correct the policy {_IN_CONSOLE} ({error.code})"
        ) from error


def _list_exposing(policy: PublicPolicy, prefix: str, blocks: set[str]) -> list[Statement]:
    if "RestrictPublicBuckets" in blocks and policy.is_public():
        return []
    return list(policy.iter_exposing(prefix))


def _print_what_stays_public(policy: PublicPolicy, blocks: set[str]) -> None:
    """A mistyped folder is private already, which must not hide that the intended one is not."""
    grants = [policy.read_grants(each) for each in _list_exposing(policy, "", blocks)]
    prefixes = {grant.prefix for each in grants for grant in each if grant.action != LOCATE}
    names = [str(Folder(policy.bucket, prefix)) for prefix in sorted(prefixes)]
    if not all(grants):
        names.append("what a custom statement of the bucket policy allows")
    if names:
        print_line(f"Still public in this bucket: {', '.join(names)}")


def _explain_statements(policy: PublicPolicy, folder: Folder, blocks: set[str]) -> Iterator[str]:
    for statement in _list_exposing(policy, folder.prefix, blocks):
        prefixes = {grant.prefix for grant in policy.read_grants(statement)}
        wider = Folder(folder.bucket, prefixes.pop()) if len(prefixes) == 1 else None
        if wider is not None and wider.prefix[-1:] in ("", "/"):
            yield (
                f"{folder} is part of {wider}, which is public. Run `holdfast bucket private {wider.argument}`, "
                "and then publish only the folders that should be public."
            )
        else:
            yield (
                f"This statement of the bucket policy gives access without a key. Change it {_IN_CONSOLE}: "
                + json.dumps(statement, ensure_ascii=False)
            )


def _explain_acls(client: BucketClient, folder: Folder, blocks: set[str]) -> Iterator[str]:
    if not _are_public_acls_in_force(client, folder.bucket, blocks):
        return
    remedy = f'Turn on "Block public access granted through any ACLs" {_IN_CONSOLE}.'
    if _has_public_acl(client, bucket_path(folder.bucket)):
        yield f"The access control list (ACL) of the bucket gives everyone access. {remedy}"
        return
    versions = (each for each in iter_versions(client, folder) if not each.is_marker)
    for version in islice(versions, MAX_ACLS_CHECKED):
        if _has_public_acl(client, build_object_path(folder.bucket, version.key), version.id):
            yield f"The access control list (ACL) of the object {version.key} makes it public. {remedy}"
            return
    if next(versions, None):
        yield (
            "Each object in this bucket has an access control list (ACL) that can make it public, and only the "
            f"first {MAX_ACLS_CHECKED:,} were checked. {remedy}"
        )


def _are_public_acls_in_force(client: BucketClient, bucket: str, blocks: set[str]) -> bool:
    # A bucket whose ownership controls were deleted has no document, and honors ACLs.
    return "IgnorePublicAcls" not in blocks and (
        b"BucketOwnerEnforced" not in client.get_document(bucket, "ownership")
    )


def _has_public_acl(client: BucketClient, path: str, version: str = "") -> bool:
    query = (("acl", ""), ("versionId", version)) if version else (("acl", ""),)
    try:
        acl = fromstring(client.request("GET", path, query))
    except RequestFailed as error:
        if error.status == 404:  # deleted since the listing
            return False
        raise
    return any((each.text or "").endswith(_PUBLIC_GROUPS) for each in acl.iterfind(".//{*}URI"))
