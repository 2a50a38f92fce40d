"""Finds and replaces the bucket policies that an earlier release imported from MinIO without translating them."""

from __future__ import annotations

import json

from iam.errors import MalformedPolicy
from iam.foreign_policies import are_equivalent, translate_bucket_policy
from node.base.errors import ConfigError
from node.base.model.archives import InvalidArchive, unpack_archive
from node.cli import responses
from node.cli.client import ClientConfig
from node.cli.declare.bucket_settings import BucketClient

_IDENTITIES = ("users.json", "policies.json")


def extract_bucket_policies(archive: bytes) -> dict[str, str] | None:
    """Returns the policies in an archive of buckets by bucket, or None for an archive of identities."""
    try:
        files = unpack_archive(archive)
    except InvalidArchive as error:
        raise ConfigError(str(error)) from None
    if any(path.endswith(_IDENTITIES) for path in files):
        return None
    return {
        path.split("/")[-2]: text for path, text in files.items() if path.endswith("/policy.json")
    }


def fix_imported_bucket_policies(
    access: ClientConfig, policies: dict[str, str], *, dry_run: bool
) -> responses.ImportResult:
    """Replaces the affected policies. Returns a report in the format of the admin API's identity correction."""
    buckets = BucketClient(access)
    done, conflicts, differences = [], [], []
    for bucket in sorted(policies.keys() & buckets.list_buckets()):
        what, stored = f"policy of the bucket {bucket}", buckets.get_setting(bucket, "policy")
        try:
            text, lost = translate_bucket_policy(policies[bucket], bucket)
        except MalformedPolicy as error:
            differences.append(f"{what}: {error}")
            continue
        here = json.dumps(stored) if stored else ""
        if are_equivalent(here, text):
            continue
        if not are_equivalent(here, policies[bucket]):
            conflicts.append(what)
            continue
        if not dry_run:
            buckets.put_setting(bucket, "policy", json.loads(text) if text else {})
        done.append(what)
        differences += [f"{what}: {each}" for each in lost]
    return responses.ImportResult(
        done=tuple(done), lost=(), conflicts=tuple(conflicts), differences=tuple(differences)
    )
