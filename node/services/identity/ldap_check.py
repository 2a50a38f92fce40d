"""The job that asks the LDAP server again about each stored user, and ends or updates their access (decision 0089).

Every node tests its own connection and settings, and one of them checks the users (`ldap_peers`).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from iam import ldap_users
from iam.errors import DirectoryError
from iam.ldap_users import LdapUser
from iam.model import Directory
from iam.session import SignIn
from node.base.errors import Unavailable
from node.runtime.guard.policy import ADMIN
from node.runtime.interfaces import Clock
from node.runtime.ldap.interface import LdapSession, LdapUnavailable, LdapUserRefused
from node.runtime.observe.log import get_logger
from node.services.identity.ldap_denials import find_lost_deny
from node.services.identity.ldap_peers import LdapPeers, LdapState
from node.services.identity.ldap_service import LdapService, require_unchanged
from node.services.identity.replica import DirectoryReplica
from node.services.identity.steps import iter_in_steps

BATCH_USERS = 50  # per connection and per write
_RETRY_S = 30.0  # faster attempts with a wrong password would soon lock the lookup account
_MAX_FAILURES = 3  # of consecutive users; then the server has failed, and not one entry


class _Result(NamedTuple):
    record: SignIn
    user: LdapUser | None  # None ends the access
    reason: str = "removed or disabled"
    frees_dn: bool = False  # the user is known only by a DN, which has no entry


class LdapCheck:
    def __init__(
        self,
        ldap: LdapService,
        replica: DirectoryReplica,
        clock: Clock,
        interval_s: float,
        peers: LdapPeers,
        is_primary: Callable[[], bool],
    ) -> None:
        self._ldap = ldap
        self._replica = replica
        self._clock = clock
        self._interval_s = interval_s
        self._peers = peers
        self._is_primary = is_primary
        self._useless_filter = ""
        self._test_at = self._round_at = self._round_began_at = 0.0
        self._cursor = ""  # the last IAM user of an unfinished round
        self._had_no_users = False  # in the last round
        self._connection_error: LdapUnavailable | None = None
        self._error = self._previous_error = ""  # about one entry, in this round and in the last
        self._log = get_logger("holdfast.identity")

    async def run_once(self) -> None:
        """Does what is due. It keeps raising until a failure has ended, which makes the node report JobFailing."""
        if self._clock.monotonic() < self._test_at and self._connection_error is not None:
            raise LdapUnavailable(str(self._connection_error))
        try:
            if self._clock.monotonic() >= self._test_at:
                await self._test_connection()
            while self._is_responsible() and self._is_round_due():
                if await self._check_next_users():
                    break
        except LdapUnavailable as error:
            self._connection_error = error
            self._test_at = self._clock.monotonic() + min(self._interval_s, _RETRY_S)
            self._peers.publish(LdapState.UNCONNECTED)
            raise
        if mistake := self._describe_mistake():
            raise Unavailable(mistake)

    def _is_responsible(self) -> bool:
        return self._is_primary() and self._peers.is_responsible()

    def _is_round_due(self) -> bool:
        """The first users do not wait, because a restore brings records of any age."""
        if self._clock.monotonic() >= self._round_at:
            return True
        snapshot = self._replica.snapshot if self._had_no_users else None
        return snapshot is not None and any(ldap_users.iter_records(snapshot.directory))

    def _describe_mistake(self) -> str:
        if self._useless_filter:
            return f"the LDAP {self._useless_filter} matches no entry; check it, and what the lookup account may read"
        of_entry = self._previous_error if self._is_responsible() else ""
        return self._peers.describe_difference() or of_entry

    async def _test_connection(self) -> None:
        """A useless filter does not stop the checks, because the last user may really have been removed."""
        async with self._ldap.server.connect() as session:
            self._useless_filter = ""
            with suppress(LdapUnavailable):  # only this wide search may be too slow
                self._useless_filter = await session.find_useless_filter()
        self._connection_error, self._test_at = None, self._clock.monotonic() + self._interval_s
        self._peers.publish(LdapState.FINDS_NOTHING if self._useless_filter else LdapState.WORKING)

    async def _check_next_users(self) -> bool:
        """Returns whether the round is complete."""
        if not self._cursor:
            self._round_began_at = self._clock.monotonic()
        before = (await self._replica.read_fresh_snapshot(deadline=self._get_deadline())).directory
        records = list(islice(ldap_users.iter_records(before, self._cursor), BATCH_USERS))
        if not records:
            self._had_no_users = not self._cursor
            self._cursor, self._round_at = "", self._round_began_at + self._interval_s
            error, self._error = self._error, ""
            self._previous_error = error or await find_lost_deny(self._ldap.server, before)
            return True
        # A revoked user without keys has nothing to regain, except by a login.
        waiting = [
            each
            for each in reversed(records)
            if not each.is_revoked or before.user_index[each.user].access_keys
        ]
        results: list[_Result] = []
        failure = None
        try:
            await self._look_up_all(before, waiting, results)
        except LdapUnavailable as error:
            failure = error
        await self._store(before, results)
        done = records[: records.index(waiting[-1])] if waiting else records
        self._cursor = done[-1].user if done else self._cursor
        if failure is not None:
            raise failure
        return False

    async def _look_up_all(
        self, before: Directory, waiting: list[SignIn], results: list[_Result]
    ) -> None:
        """Empties `waiting` from its end. An entry for which the server fails must not hide the removal of others."""
        failures = 0
        while waiting:
            async with self._ldap.server.connect() as session:
                try:
                    while waiting:
                        record = waiting.pop()
                        results.append(await _look_up(session, before, record))
                        failures = 0
                except LdapUnavailable as error:
                    self._error = f"the LDAP user {record.name!r} was not checked: {error}"
                    failures += 1
                    if failures >= _MAX_FAILURES:
                        raise

    async def _store(self, before: Directory, results: list[_Result]) -> None:
        """Revocations come first and alone, because a size limit can refuse only the others."""
        revoked = [each for each in results if each.user is None and not each.record.is_revoked]
        # If the lookup account sees no user at all, a missing entry proves nothing.
        freed = [each for each in results if each.frees_dn and not self._useless_filter]
        changed = [
            (record, user)
            async for record, user, *_ in iter_in_steps(results)
            if user is not None and not self._ldap.is_stored(record, user)
        ]

        def revoke(directory: Directory) -> Directory:
            for each in (*revoked, *freed):
                require_unchanged(directory, before, each.record.user)
            for each in revoked:
                directory = ldap_users.revoke_user(directory, each.record.user, self._clock.now())
            for each in freed:
                directory = ldap_users.release_dn(directory, each.record.user)
            return directory

        def confirm(directory: Directory) -> Directory:
            for record, user in changed:
                # An administrator may have deleted the IAM user, which only a login creates again.
                if ldap_users.find_record(directory, record.user):
                    directory = self._ldap.confirm_user(directory, before, user)
            return directory

        if revoked or freed:
            await self._replica.update(revoke, deadline=self._get_deadline())
        for each in revoked:
            self._log.info("LDAP user lost access", user=each.record.name, reason=each.reason)
        try:
            if changed:
                await self._replica.update(confirm, deadline=self._get_deadline())
        except DirectoryError as error:
            self._error = f"LDAP users could not be stored: {error}"

    def _get_deadline(self) -> float:
        return self._clock.monotonic() + ADMIN["change"].total_s


async def _look_up(session: LdapSession, directory: Directory, record: SignIn) -> _Result:
    """Finds the same entry by its name, or else by its DN, so that it may move or be renamed."""
    result = _Result(record, None)
    for find, value in (
        (session.find_user, record.name),
        (session.find_user_by_dn, ldap_users.get_dn(record)),
    ):
        try:
            user = await find(value)
        except LdapUserRefused as error:
            result = _Result(record, None, str(error))
            continue
        # The record may be one by DN, beside another that a login has stored under the entry's id.
        for each in () if user is None else (user, replace(user, unique_id="")):
            holder = ldap_users.find_holder(directory, each)
            if holder is not None and holder.name == record.user:
                return _Result(record, each)
    if ldap_users.is_named_by_dn(record):
        return result._replace(frees_dn=await session.find_entry(ldap_users.get_dn(record)) is None)
    return result
