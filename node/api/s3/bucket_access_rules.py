"""A bucket's access rules, parsed from its settings."""

from __future__ import annotations

from dataclasses import dataclass

from iam.bucket_grants import NO_BUCKET
from iam.evaluate import CompiledPolicy
from node.api.s3 import cors

ENFORCED, PREFERRED, WRITER = "BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter"


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketAccessRules:
    """The owner, ACL, policy, CORS rules and Block Public Access flags of a bucket, ready for evaluation."""

    generation: int = 0
    created: str = NO_BUCKET  # as `iam.bucket_grants` compares it
    owner: str = ""
    ownership: str = ""
    acl: str = ""
    policy: CompiledPolicy | None = None
    policy_is_public: bool = False
    cors_rules: tuple[cors.CorsRule, ...] = ()
    blocked: frozenset[str] = frozenset()  # the enabled Block Public Access flags
    requester_pays: bool = False

    @property
    def acls_enabled(self) -> bool:
        return self.ownership not in ("", ENFORCED)


NO_RULES = BucketAccessRules()
