"""JSON models for setting up bucket replication, and for finding the buckets that lack it."""

from __future__ import annotations

from pydantic import Field

from node.api.admin.models.base import ApiModel


class AddReplicationRequest(ApiModel):
    """`remote_bucket` defaults to the bucket's name. `merge` accepts one that has, or receives, other objects."""

    target: str = Field(max_length=80)
    remote_bucket: str = ""
    merge: bool = False
    dry_run: bool = False


class RemoveReplicationRequest(ApiModel):
    """Selects the rules of one target, or of one bucket there. The default is all rules."""

    target: str = Field(default="", max_length=80)
    remote_bucket: str = ""


class ReplicationSetup(ApiModel):
    """What was changed to replicate a bucket, or would be in a dry run.

    No rule is stored if there are `refusals` or `missing_actions`, which are permissions of the target's access key.
    `policy_actions` are all that the key needs for the setup, replication, verification and a restore.
    """

    bucket: str
    destination: str
    changes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    refusals: tuple[str, ...] = ()
    missing_actions: tuple[str, ...] = ()
    policy_actions: tuple[str, ...] = ()


class RemovedReplication(ApiModel):
    """The destinations whose rules were removed."""

    destinations: tuple[str, ...] = ()


class BucketCopies(ApiModel):
    """The destinations of a bucket's enabled rules.

    `gap` is "" if they copy the whole bucket to another store, and otherwise `no_rule`, `partial` or `same_store`.
    """

    name: str
    destinations: tuple[str, ...] = ()
    gap: str = ""


class BucketCopiesList(ApiModel):
    """One page of buckets. Pass `next_after` as `after` to get the next page."""

    buckets: tuple[BucketCopies, ...] = ()
    next_after: str | None = None
