"""What a backup contains, and the pages in which it travels between a node and the command line."""

from __future__ import annotations

import msgspec

from iam.backup_records import IdentityRecord, add_records, sort_records
from iam.errors import IamError
from iam.model import Directory
from iam.row_map import RowMap
from node.base.config.settings import Settings
from node.base.errors import CodedError
from node.base.model.names import is_valid_bucket_name
from node.base.model.remote_buckets import RemoteClaim

# Increase it with each new field of an identity and each new bucket setting: a release that ignored one could grant
# additional rights. The fields for LDAP were added within format 2: such a release gives LDAP users no access at all.
FORMAT = 2


class InvalidBackup(CodedError):
    def __init__(self, message: str) -> None:
        super().__init__("InvalidArchive", message)


class BucketRecord(msgspec.Struct, frozen=True):
    """A bucket with its settings as they are stored."""

    name: str
    created_s: float
    owner: str
    settings: dict[str, str]


class Backup(msgspec.Struct, frozen=True, kw_only=True):
    """A whole backup, or a page of one."""

    created_s: float = 0.0
    identities: list[IdentityRecord] = []
    buckets: list[BucketRecord] = []
    # Added within format 2: a release that ignores them lets every account use every remote bucket anyway.
    remote_claims: list[RemoteClaim] = []
    node_settings: list[str] = []  # see `describe_node_settings`
    # The remote targets that lead back to this store. Added within format 2, because only a warning depends on them.
    own_targets: list[str] = []
    has_standby: bool = False  # likewise
    next_cursor: str = ""  # of a page that is not the last


def describe_node_settings(settings: Settings) -> list[str]:
    """Names the node's settings that policies and bucket settings depend on, so a restore can report missing ones."""
    named = {
        "HOLDFAST_REPLICATION_TARGETS": settings.replication_targets,
        "HOLDFAST_STORAGE_CLASSES": settings.storage_classes,
        "HOLDFAST_WEBHOOKS": settings.webhooks,
        "HOLDFAST_EVENT_BROKERS": settings.event_brokers,
    }
    return [
        f"HOLDFAST_REGION={settings.region}",
        f"HOLDFAST_COMPATIBILITY={'minio' if settings.minio_compatible else 'aws'}",
        *(f"{name!r} in {variable}" for variable, names in named.items() for name in names),
        *(["HOLDFAST_VAULT"] if settings.vault else []),
    ]


def check_restorable(backup: Backup) -> None:
    """Restores a whole backup in memory. Raises InvalidBackup."""
    try:
        add_records(Directory.from_rows(RowMap()), sort_records(backup.identities))
    except IamError as error:
        raise InvalidBackup(f"the identities are invalid: {error}") from None
    for bucket in backup.buckets:
        if not is_valid_bucket_name(bucket.name):
            raise InvalidBackup(f"{bucket.name[:100]!r} is not a valid bucket name")
