"""Holds the access keys that `mc` creates for root.

Root has only its configured key. Further keys belong to an administrator user that is created with the first of them,
as in an import from MinIO. This API shows them as root's.
"""

from __future__ import annotations

from iam import directory as ops
from iam import policies
from iam.model import Directory
from node.api.minio.types import invalid_argument_error

HOLDER = "root-access-keys"
_ADMIN_POLICY = "admin"


def ensure_holder(directory: Directory, now_s: float) -> Directory:
    """Creates the holder if necessary. An existing user of that name is never made an administrator."""
    existing = directory.user_index.get(HOLDER)
    if existing is None:
        directory = ops.add_user(directory, HOLDER, now_s=now_s)
        return policies.attach(directory, _ADMIN_POLICY, user=HOLDER)
    if _ADMIN_POLICY not in existing.policies or not existing.enabled:
        raise invalid_argument_error(
            f"root's additional access keys belong to the user {HOLDER}, who is not an enabled "
            "administrator; delete that user, or create the key for another user"
        )
    return directory
