"""Commits changes to the IAM directory: master keys, accounts, and the identities within an account."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from iam import accounts, master_keys, mfa
from iam.errors import AccessKeyExists, LimitExceeded
from iam.model import AccessKey, Account, Directory, MasterKey
from iam.rows import row_key
from iam.secrets import (
    ACCESS_KEY_ID_RANDOM_BYTES,
    KEY_BYTES,
    SECRET_KEY_RANDOM_BYTES,
    generate_access_key_id,
    generate_secret_key,
)
from node.base import limits
from node.base.errors import HoldfastError
from node.runtime.guard.shares import Share
from node.runtime.interfaces import Clock, Rng
from node.services.identity import directory_copy
from node.services.identity.directory_store import UNLIMITED_GROWTH_BYTES
from node.services.identity.replica import DirectoryReplica
from node.services.identity.steps import run_in_steps
from node.services.identity.stored_link import require_primary

# Called with an account's owner name and a deadline, so that the default account can list the buckets it leaves.
RelabelBuckets = Callable[[str, float], Awaitable[None]]


class DirectoryWriter:
    """Changes the IAM directory, returning once a quorum has applied the change. See `DirectoryReplica.update`."""

    def __init__(
        self,
        root_key: str,
        replica: DirectoryReplica,
        clock: Clock,
        rng: Rng,
        relabel_buckets: RelabelBuckets | None,
    ) -> None:
        self.root_key = root_key
        self._replica = replica
        self._clock = clock
        self._rng = rng
        self.relabel_buckets = relabel_buckets

    def new_access_key(self, access_key: str = "", secret: str = "") -> AccessKey:
        if access_key == self.root_key:
            raise AccessKeyExists(access_key)
        return AccessKey(
            id=access_key or generate_access_key_id(self._rng.bytes(ACCESS_KEY_ID_RANDOM_BYTES)),
            secret=secret or generate_secret_key(self._rng.bytes(SECRET_KEY_RANDOM_BYTES)),
            created_s=self._clock.now(),
        )

    def new_mfa_secret(self) -> bytes:
        return self._rng.bytes(mfa.SECRET_BYTES)

    async def create_master_key(self, name: str, *, deadline: float) -> MasterKey:
        """Creates a master key, or returns the existing key of that name."""
        key = self._rng.bytes(KEY_BYTES)
        changed = await self._replica.update(
            lambda d: master_keys.create(d, name, key), deadline=deadline
        )
        return changed.master_key_index[name]

    async def rotate_master_key(self, name: str, *, deadline: float) -> MasterKey:
        key = self._rng.bytes(KEY_BYTES)
        changed = await self._replica.update(
            lambda d: master_keys.rotate(d, name, key), deadline=deadline
        )
        return changed.master_key_index[name]

    async def create_account(self, name: str, *, deadline: float) -> Account:
        """Creates an account with one access key, whose secret is returned only this once."""
        key, now_s = self.new_access_key(), self._clock.now()
        changed = await self._replica.update(
            lambda directory: accounts.add_account(directory, name, key, now_s=now_s),
            deadline=deadline,
        )
        return accounts.get_account(changed, name)

    async def export_identities(self, *, deadline: float) -> bytes:
        """Returns the identities of all accounts with their secrets, for `copy_identities` of another cluster."""
        snapshot = await self._replica.read_fresh_snapshot(deadline=deadline)
        return directory_copy.export_directory(snapshot.directory)

    async def copy_identities(self, export: bytes, *, deadline: float) -> Directory:
        """Stores another cluster's identities in one change. Raises CodedError if this cluster has others."""
        exported = await run_in_steps(directory_copy.read_export(export))
        return await self._replica.update(
            lambda here: directory_copy.apply_export(
                here, exported, self.root_key, lambda: self._rng.bytes(KEY_BYTES)
            ),
            is_copy=True,
            deadline=deadline,
        )

    async def set_account_alias(self, account: str, alias: str, *, deadline: float) -> None:
        await self._replica.update(
            lambda directory: accounts.set_alias(directory, account, alias), deadline=deadline
        )

    async def delete_account(self, name: str, *, deadline: float) -> None:
        """Relabels the buckets first, which shows them to nobody, so that a failure can be retried."""
        snapshot = await self._replica.read_fresh_snapshot(deadline=deadline)
        owner = accounts.get_account(snapshot.directory, name).name
        if self.relabel_buckets is not None:
            accounts.remove_account(snapshot.directory, owner)  # raises if it would be refused
            require_primary(snapshot.stored_link)
            await self.relabel_buckets(owner, deadline)
        await self._replica.update(
            lambda directory: accounts.remove_account(directory, owner), deadline=deadline
        )
        if self.relabel_buckets is not None:  # for those that were created in the meantime
            with suppress(HoldfastError):
                await self.relabel_buckets(owner, deadline)

    async def change_account_keys(
        self,
        account: str,
        change: Callable[[tuple[AccessKey, ...]], tuple[AccessKey, ...]],
        *,
        deadline: float,
    ) -> None:
        await self._replica.update(
            lambda directory: accounts.change_account_keys(directory, account, change),
            deadline=deadline,
        )

    async def modify_account(
        self, account: str, modify: Callable[[Directory], Directory], *, deadline: float
    ) -> Directory:
        def change(old: Directory) -> Directory:
            new = accounts.modify_account(old, account, modify)
            if account != old.account:  # the default account is root's
                _require_room(account, old, new)
            return new

        changed = await self._replica.update(change, deadline=deadline)
        return changed.directories_by_account[account]


def _require_room(account: str, old: Directory, new: Directory) -> None:
    """Raises LimitExceeded if the change takes the account beyond its share of the directory."""
    used, limit = old.rows.size_bytes, limits.IDENTITY_DIRECTORY_BYTES
    growth = new.rows.size_bytes - used
    if growth > UNLIMITED_GROWTH_BYTES:
        held = min(old.rows.estimate_size_bytes(row_key(account, "")), used)
        if not Share(account).has_room(limit, used=used, held=held, amount=growth):
            raise LimitExceeded("bytes of all accounts, of which each has a share", account, limit)
