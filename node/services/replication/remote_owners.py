"""Decides which account may replicate into a remote bucket (decision 0074).

All accounts use the operator's key for a target, so the target cannot tell them apart. The first account with a rule
for a remote bucket claims it, and the claim outlives the rule. HOLDFAST_REMOTE_BUCKET_OWNERS overrides claims.
"""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress

from iam.entities import ROOT, account_display_name, is_unique_user_owner_name
from iam.errors import AuthError
from node.base.errors import CodedError, LockContended, NoSuchBucket
from node.base.model.remote_buckets import RemoteClaim
from node.runtime.interfaces import Clock
from node.services.buckets.registry import BucketRegistry
from node.services.documents.store import DocumentConflict
from node.services.identity.service import IdentityService
from node.services.remote_s3.client import RemoteTargets
from node.services.replication.claim_store import ClaimStore
from node.services.replication.remote_uses import RemoteUses, list_remote_uses

DEFAULT_ACCOUNT = ROOT.owner  # no other account can have this name
_CONCURRENT_CLAIMS = 32


def make_refusal(destination: str) -> CodedError:
    """Returns the error for clients, which names neither the owner nor its buckets."""
    return CodedError(
        "AccessDenied",
        f"The remote bucket {destination} is reserved for another account or for cold storage. Choose "
        "another bucket, or ask the operator to share it in HOLDFAST_REMOTE_BUCKET_OWNERS",
    )


class RemoteBucketOwners:
    """In its methods, `owner` is the owner name of the source bucket, and `destination` is TARGET/BUCKET."""

    def __init__(
        self,
        claims: ClaimStore,
        buckets: BucketRegistry,
        get_identity: Callable[[], IdentityService],
        targets: RemoteTargets,
        assigned: Mapping[str, tuple[str, ...]],
        cold_buckets: Iterable[str],
        clock: Clock,
    ) -> None:
        self.claims = claims
        self.cold_buckets = tuple(cold_buckets)
        self._buckets = buckets
        self._get_identity = get_identity
        self._targets = targets
        self._clock = clock
        self._cold = set(map(self._identify, self.cold_buckets))
        self._assigned: dict[tuple[str, str], list[str]] = {}
        for destination, accounts in assigned.items():
            self._assigned.setdefault(self._identify(destination), []).extend(accounts)

    async def claim_destinations(
        self, owner: str, destinations: Collection[str], *, deadline: float
    ) -> None:
        """Claims the destinations of new rules. Raises AccessDenied if the owner may not use one of them."""
        names, has_several = sorted(destinations), len(destinations) > 1
        uses = await self.list_uses(lambda: deadline) if has_several else None
        # Several are checked first, so that a refused configuration claims nothing.
        for stores in (False, True) if has_several else (True,):
            for first in range(0, len(names), _CONCURRENT_CLAIMS):
                batch = names[first : first + _CONCURRENT_CLAIMS]
                checks = (
                    self._check(owner, name, uses, deadline, if_allowed=stores, if_refused=False)
                    for name in batch
                )
                results = await asyncio.gather(*checks, return_exceptions=True)
                for name, result in zip(batch, results, strict=True):
                    if result:
                        raise result if isinstance(result, BaseException) else make_refusal(name)

    async def check_destination(self, owner: str, destination: str, *, deadline: float) -> None:
        """Raises AccessDenied if the owner could not claim the destination. Stores nothing."""
        if await self._check(
            owner, destination, None, deadline, if_allowed=False, if_refused=False
        ):
            raise make_refusal(destination)

    async def check_stored_rule(
        self, owner: str, destination: str, uses: RemoteUses | None = None, *, deadline: float
    ) -> str:
        """Returns, for the operator, why a rule may not write, or "". Gives an unclaimed destination its owner.

        An older release or a restore may have stored the rule. `uses` saves a listing if there is no claim yet.
        """
        return await self._check(
            owner, destination, uses, deadline, if_allowed=True, if_refused=True
        )

    async def list_uses(self, get_deadline: Callable[[], float]) -> RemoteUses:
        """Returns nothing if there is only one account, which then owns whatever it uses."""
        directory = await self._get_identity().get_directory(deadline=get_deadline())
        if not directory.account_records:
            return {}
        return await list_remote_uses(self._buckets, get_deadline)

    async def _check(
        self,
        owner: str,
        destination: str,
        uses: RemoteUses | None,
        deadline: float,
        *,
        if_allowed: bool,
        if_refused: bool,
    ) -> str:
        """Returns the reason for a refusal, or "". The flags say for which outcome the claim is stored."""
        # An attempt only fails because another node has stored a claim, which the next one then respects.
        while self._clock.monotonic() < deadline:
            stored = await self.claims.read(destination.partition("/")[2], deadline=deadline)
            previous = self._find_claim(stored.claims, destination)
            claim, refusal = await self._decide(owner, destination, previous, uses, deadline)
            with suppress(DocumentConflict):
                if claim != previous and (if_refused if refusal else if_allowed):
                    await self.claims.write(claim, stored, deadline=deadline)
                return refusal
        raise LockContended("too many concurrent changes to the owner of a remote bucket")

    async def _decide(
        self,
        owner: str,
        destination: str,
        previous: RemoteClaim | None,
        uses: RemoteUses | None,
        deadline: float,
    ) -> tuple[RemoteClaim, str]:
        """Returns the claim as it should be stored, and the reason for a refusal or ""."""
        server, bucket = remote = self._identify(destination)
        names = self._assigned.get(remote, [])
        assigned = [await self._find_owner_name(name, deadline) for name in names]
        accounts = previous.accounts if previous else ()
        is_known = owner in accounts or owner in assigned
        account = owner if is_known else await self._get_account(owner, deadline)
        holder, refusal = previous.owner if previous else "", ""
        if account in assigned:
            holder = holder if holder in assigned else account
        elif assigned:
            holder, refusal = holder or assigned[0], f"is assigned to {', '.join(names)}"
        elif remote in self._cold:
            holder, refusal = holder or DEFAULT_ACCOUNT, "is used for cold storage"
        else:
            holder = holder or await self._find_first_user(remote, uses, deadline) or account
            if holder != account:
                refusal = f"belongs to {self._describe_account(holder)}"
            elif await self._is_foreign_local_bucket(account, destination, deadline):
                refusal = "is another account's bucket in this cluster"
        if account != DEFAULT_ACCOUNT and account not in accounts:
            accounts = (*accounts, account)
        # Two names for one server must not rewrite the claim in turn.
        keeps_name = previous is not None and self._get_server(previous.target) == server
        target = previous.target if previous and keeps_name else destination.partition("/")[0]
        claim = RemoteClaim(bucket, server, target, holder, accounts)
        return claim, refusal and f"{destination} {refusal}"

    async def _find_owner_name(self, name: str, deadline: float) -> str:
        """The setting has display names. Claims have owner names, so that none passes to a namesake."""
        if name == DEFAULT_ACCOUNT:
            return name
        account = (await self._get_identity().get_directory(deadline=deadline)).find_account(name)
        return name if account is None else account.name

    def _describe_account(self, owner: str) -> str:
        exists = owner == DEFAULT_ACCOUNT or self._get_identity().is_account(owner)
        return f"the {'' if exists else 'deleted '}account {account_display_name(owner)}"

    def _get_server(self, target: str) -> str:
        return self._targets.servers.get(target, f"unknown target {target}")

    def _identify(self, destination: str) -> tuple[str, str]:
        target, _, bucket = destination.partition("/")
        return self._get_server(target), bucket

    def _find_claim(self, claims: Collection[RemoteClaim], destination: str) -> RemoteClaim | None:
        """Returns the claim for the server, or else the latest one of a target that has moved there."""
        server, _ = self._identify(destination)
        exact = [each for each in claims if each.server == server]
        moved = [each for each in claims if self._get_server(each.target) == server]
        return next(iter(exact or reversed(moved)), None)

    async def _find_first_user(
        self, remote: tuple[str, str], uses: RemoteUses | None, deadline: float
    ) -> str:
        """Returns the default account if it uses the remote bucket, or else that of the oldest bucket, or "".

        The age of a rule is not stored.
        """
        server, bucket = remote
        if uses is None:
            uses = await self.list_uses(lambda: deadline)
        accounts = [
            await self._get_account(use.owner, deadline)
            for use in sorted(uses.get(bucket, ()))
            if self._get_server(use.target) == server
        ]
        return DEFAULT_ACCOUNT if DEFAULT_ACCOUNT in accounts else next(iter(accounts), "")

    async def _get_account(self, owner: str, deadline: float) -> str:
        if owner == DEFAULT_ACCOUNT or is_unique_user_owner_name(owner):
            return DEFAULT_ACCOUNT
        identity = self._get_identity()
        directory = await identity.get_directory(deadline=deadline)
        if not directory.list_owner_spellings(owner):  # another node may have just created it
            await identity.replica.read_fresh_snapshot(deadline=deadline)
        return owner if identity.is_account(owner) else DEFAULT_ACCOUNT

    async def _is_foreign_local_bucket(
        self, account: str, destination: str, deadline: float
    ) -> bool:
        """Returns whether the target leads back to this cluster, where another account has that bucket.

        No address reveals that behind a proxy, but only a key that is valid here can write here. Another cluster may
        have the same key, so the default account is exempt: a tenant's new bucket must not stop its backup.
        """
        if account == DEFAULT_ACCOUNT:
            return False
        target, _, bucket = destination.partition("/")
        try:
            info = await self._buckets.get(bucket, deadline=deadline)
        except NoSuchBucket:
            return False
        return info.owner != account and await self._is_key_valid_here(target, deadline)

    async def _is_key_valid_here(self, target: str, deadline: float) -> bool:
        identity, remote = self._get_identity(), await self._targets.get_current_config(target)
        if remote is None:
            return False
        try:
            if token := remote.session_token:
                found = await identity.token_service.verify_token(
                    remote.access_key, token.value, deadline=deadline
                )
            else:
                found = await identity.get_credential(remote.access_key, deadline=deadline)
        except AuthError:
            return False
        return hmac.compare_digest(found.secret.encode(), remote.secret.value.encode())
