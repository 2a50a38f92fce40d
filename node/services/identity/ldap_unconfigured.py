"""What the job `ldap-check` does on a node without LDAP settings: it reports the keys that the node refuses."""

from __future__ import annotations

from iam import ldap_users
from iam.entities import KeyStatus
from node.base.errors import Unavailable
from node.services.identity.replica import DirectoryReplica
from node.services.identity.steps import iter_in_steps


class UnconfiguredLdapCheck:
    """It reads only this node's replica, so that a lost quorum does not look like a problem with LDAP."""

    def __init__(self, replica: DirectoryReplica) -> None:
        self._replica = replica
        self._clean_version = -1  # of the last directory without such keys

    def is_due(self) -> bool:
        snapshot = self._replica.snapshot
        if snapshot is None or snapshot.version == self._clean_version:
            return False
        return any(ldap_users.iter_records(snapshot.directory))

    async def run_once(self) -> None:
        snapshot = self._replica.snapshot
        assert snapshot is not None
        # Revoked users count too, because a takeover stores some that way until their first check.
        async for record in iter_in_steps(ldap_users.iter_records(snapshot.directory)):
            holder = snapshot.directory.user_index[record.user]
            if holder.enabled and any(key.status is KeyStatus.ACTIVE for key in holder.access_keys):
                raise Unavailable(
                    f"the keys of LDAP users such as {record.name!r} ({holder.name}) are refused, because "
                    "this node has no usable LDAP settings; set HOLDFAST_LDAP and restart it, or disable these users"
                )
        self._clean_version = snapshot.version
