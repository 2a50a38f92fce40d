"""Verifies MFA codes. Each code is accepted once across the cluster, and guessing is rate-limited."""

from __future__ import annotations

from functools import partial

from iam import accounts, mfa
from iam.errors import WrongCode
from node.base import limits
from node.runtime.interfaces import Clock
from node.services.identity.directory_committer import Revision
from node.services.identity.directory_store import DirectorySnapshot
from node.services.identity.replica import DirectoryReplica

MFA_BACKOFF_S = 300.0  # after MAX_MFA_FAILURES, each node allows one attempt per this interval
MAX_TRACKED_DEVICES = 10_000  # devices whose failures a node counts


class MfaVerifier:
    def __init__(self, replica: DirectoryReplica, clock: Clock) -> None:
        self._replica = replica
        self._clock = clock
        # Consecutive failures, time of the last.
        self._failures: dict[tuple[str, str], tuple[int, float]] = {}

    async def verify(
        self, account: str, user: str, device: str, code: str, *, deadline: float
    ) -> float:
        """Verifies and consumes a code, and returns the current Unix time.
        Raises WrongCode, NoSuchMfaDevice, or Unavailable if the code's use cannot be stored.
        """
        now_s = self._clock.now()
        key = account, device
        snapshot = await self._replica.get_current_snapshot(deadline=deadline)
        known = snapshot.directory.directories_by_account[account]
        stored = mfa.get_device(known, device, user)
        count, last_s = self._failures.get(key, (0, 0.0))
        if count >= limits.MAX_MFA_FAILURES and self._clock.monotonic() < last_s + MFA_BACKOFF_S:
            raise WrongCode(device)
        try:
            mfa.verify_code(stored, code, now_s)  # a wrong code causes no write
        except WrongCode:
            if len(self._failures) >= MAX_TRACKED_DEVICES:
                self._failures.pop(next(iter(self._failures)))
            self._failures[key] = count + 1, self._clock.monotonic()
            raise
        use_code = partial(mfa.use_code, name=device, user=user, code=code, now_s=now_s)

        async def revise(base: DirectorySnapshot) -> Revision:  # a standby issues sessions too
            return accounts.modify_account(base.directory, account, use_code), base.stored_link

        await self._replica.revise(revise, deadline=deadline)
        self._failures.pop(key, None)
        return now_s
