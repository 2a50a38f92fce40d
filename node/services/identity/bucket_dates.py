"""Dates a new bucket so that no unbound grant (`iam.bucket_grants`) opens it, whatever the clock shows."""

from __future__ import annotations

from iam import bucket_grants
from iam.bucket_keys import build_user_name
from node.runtime.interfaces import Rng
from node.services.identity.service import IdentityService


def date_new_bucket(
    identity: IdentityService, rng: Rng, bucket: str, owner: str, now_s: float
) -> float:
    if (snapshot := identity.replica.snapshot) is None:
        return now_s
    directory = snapshot.directory
    identities = directory.directories_by_account[directory.get_account_id(owner)]
    users = identities.user_index.iter_after(build_user_name(bucket, b""))
    earliest_s = bucket_grants.find_earliest_creation(users, bucket)
    # The time is the bucket's identity, so successive buckets must not all get the earliest one.
    return now_s if now_s >= earliest_s else earliest_s + rng.uniform(0.0, 1.0)
