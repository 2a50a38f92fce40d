"""Write operations on the IAM directory: users, access keys, policies, master keys and accounts."""

from __future__ import annotations

from collections.abc import Callable

from iam import accounts, master_keys, mfa, policies
from iam import directory as directories
from iam.errors import AccessKeyExists, NoSuchAccessKey
from iam.model import AccessKey, Account, Directory, KeyStatus, MasterKey, User
from iam.secrets import (
    ACCESS_KEY_ID_RANDOM_BYTES,
    KEY_BYTES,
    SECRET_KEY_RANDOM_BYTES,
    access_key_id,
    secret_key,
)
from node.identity.replica import DirectoryReplica
from node.runtime.interfaces import Clock, Rng


class DirectoryChanges:
    """Each method returns once a quorum has applied the change. See `DirectoryReplica.change` for errors."""

    def __init__(self, root_key: str, replica: DirectoryReplica, clock: Clock, rng: Rng) -> None:
        self.root_key = root_key
        self._replica = replica
        self._clock = clock
        self._rng = rng

    async def create_user(self, name: str, *, deadline: float) -> User:
        now_s = self._clock.now()
        changed = await self._change(
            lambda directory: directories.add_user(directory, name, now_s=now_s), deadline
        )
        return changed.user_index[name]

    async def delete_user(self, name: str, *, deadline: float) -> None:
        await self._change(lambda directory: directories.remove_user(directory, name), deadline)

    async def set_user_enabled(self, name: str, enabled: bool, *, deadline: float) -> User:
        changed = await self._change(
            lambda directory: directories.set_user_enabled(directory, name, enabled), deadline
        )
        return changed.user_index[name]

    async def create_access_key(
        self, user: str, *, access_key: str = "", secret: str = "", deadline: float
    ) -> AccessKey:
        """Creates an access key, generating any value that is not given. The secret is returned only this once."""
        key = self.new_key(access_key, secret)
        await self._change(
            lambda directory: directories.add_access_key(directory, user, key), deadline
        )
        return key

    def new_key(self, access_key: str = "", secret: str = "") -> AccessKey:
        """Builds an access key without storing it."""
        if access_key == self.root_key:
            raise AccessKeyExists(access_key)
        return AccessKey(
            id=access_key or access_key_id(self._rng.bytes(ACCESS_KEY_ID_RANDOM_BYTES)),
            secret=secret or secret_key(self._rng.bytes(SECRET_KEY_RANDOM_BYTES)),
            created_s=self._clock.now(),
        )

    def new_mfa_secret(self) -> bytes:
        return self._rng.bytes(mfa.SECRET_BYTES)

    async def delete_access_key(self, user: str, access_key: str, *, deadline: float) -> None:
        await self._change(
            lambda directory: directories.remove_access_key(
                directory, _key_of(directory, user, access_key)
            ),
            deadline,
        )

    async def set_access_key_status(
        self, user: str, access_key: str, status: KeyStatus, *, deadline: float
    ) -> None:
        await self._change(
            lambda directory: directories.set_access_key_status(
                directory, _key_of(directory, user, access_key), status
            ),
            deadline,
        )

    async def put_policy(self, name: str, document: str | bytes, *, deadline: float) -> None:
        await self._change(
            lambda directory: policies.put_policy(directory, name, document), deadline
        )

    async def delete_policy(self, name: str, *, deadline: float) -> None:
        await self._change(lambda directory: policies.remove_policy(directory, name), deadline)

    async def attach(self, policy: str, user: str, *, deadline: float) -> None:
        await self._change(
            lambda directory: policies.attach(directory, policy, user=user), deadline
        )

    async def detach(self, policy: str, user: str, *, deadline: float) -> None:
        await self._change(
            lambda directory: policies.detach(directory, policy, user=user), deadline
        )

    async def create_master_key(self, name: str, *, deadline: float) -> MasterKey:
        """Creates a master key, or returns the existing key of that name."""
        key = self._rng.bytes(KEY_BYTES)
        changed = await self._change(lambda d: master_keys.create(d, name, key), deadline)
        return next(one for one in changed.master_keys if one.name == name)

    async def rotate_master_key(self, name: str, *, deadline: float) -> MasterKey:
        key = self._rng.bytes(KEY_BYTES)
        changed = await self._change(lambda d: master_keys.rotate(d, name, key), deadline)
        return next(one for one in changed.master_keys if one.name == name)

    async def _change(self, modify: Callable[[Directory], Directory], deadline: float) -> Directory:
        return await self._replica.change(modify, deadline=deadline)

    async def create_account(self, name: str, *, deadline: float) -> Account:
        """Creates an account with one access key, whose secret is returned only this once."""
        key, now_s = self.new_key(), self._clock.now()
        changed = await self._change(
            lambda directory: accounts.add_account(directory, name, key, now_s=now_s), deadline
        )
        return changed.account_index[name]

    async def set_account_alias(self, account: str, alias: str, *, deadline: float) -> None:
        await self._change(
            lambda directory: accounts.set_alias(directory, account, alias), deadline
        )

    async def delete_account(self, name: str, *, deadline: float) -> None:
        await self._change(lambda directory: accounts.remove_account(directory, name), deadline)

    async def change_account_keys(
        self,
        account: str,
        change: Callable[[tuple[AccessKey, ...]], tuple[AccessKey, ...]],
        *,
        deadline: float,
    ) -> None:
        await self._change(
            lambda directory: accounts.change_keys(directory, account, change), deadline
        )

    async def change_within(
        self, account: str, modify: Callable[[Directory], Directory], *, deadline: float
    ) -> Directory:
        """Applies `modify` to one account's identities and returns the result."""
        changed = await self._change(
            lambda directory: accounts.within(directory, account, modify), deadline
        )
        return changed.identities[account]


def _key_of(directory: Directory, user: str, access_key: str) -> str:
    """Returns the key id. Raises NoSuchAccessKey unless the key belongs to this user."""
    found = directory.key_index.get(access_key)
    if found is None or found[0].name != user:
        raise NoSuchAccessKey(access_key)
    return access_key
