"""Proving the codes of MFA devices: each is taken once in the whole cluster, and guessing is slow."""

from __future__ import annotations

from iam import accounts, mfa
from iam.errors import WrongCode
from node import limits
from node.identity.replica import Replica
from node.runtime.ports import Clock

MFA_PAUSE_S = 300.0  # ... once in this time, by each node: six digits could be guessed else
MFA_REMEMBERED = 10_000  # devices whose wrong codes a node counts


class SecondFactors:
    """Remembers wrong codes by device; a right one makes it forget them."""

    def __init__(self, replica: Replica, clock: Clock) -> None:
        self._replica = replica
        self._clock = clock
        self._wrong: dict[tuple[str, str], tuple[int, float]] = {}  # how many in a row, and when

    async def prove(
        self, account: str, user: str, device: str, code: str, *, deadline: float
    ) -> float:
        """When it was proved, in seconds since 1970. WrongCode, NoSuchMfaDevice; Unavailable when the use of the
        code could not be written down."""
        now_s = self._clock.now()
        place = account, device
        known = (await self._replica.current(deadline=deadline)).directory.identities[account]
        there = mfa.device_of(known, device, user)
        count, last_s = self._wrong.get(place, (0, 0.0))
        if count >= limits.MFA_FAILURES and self._clock.monotonic() < last_s + MFA_PAUSE_S:
            raise WrongCode(device)
        try:
            mfa.step_of(there, code, now_s)  # a wrong one costs no write
        except WrongCode:
            if len(self._wrong) >= MFA_REMEMBERED:
                self._wrong.pop(next(iter(self._wrong)))
            self._wrong[place] = count + 1, self._clock.monotonic()
            raise
        await self._replica.change(
            lambda directory: accounts.within(
                directory,
                account,
                lambda inside: mfa.use_code(inside, device, user, code, now_s=now_s),
            ),
            deadline=deadline,
        )
        self._wrong.pop(place, None)
        return now_s
