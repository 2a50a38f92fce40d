"""Renews the node's Vault token, and reports when Vault cannot be used or the token is about to expire.

Only a node's main process runs this. Its workers read the same token file, so one renewal serves them all.
"""

from __future__ import annotations

from contextlib import suppress

from node.base.errors import VaultUnavailable
from node.base.limits import TRANSIT_BACKOFF_S, VAULT_TOKEN_CHECK_INTERVAL_S
from node.base.model.quantities import format_duration
from node.runtime.interfaces import Clock
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.identity import VaultMetrics
from node.services.identity.kms.client import (
    TokenLease,
    TokenRejected,
    VaultAccessDenied,
    VaultTransitClient,
)

MIN_VAULT_TOKEN_WARN_S = 600.0  # bounds on how long before its expiry a token is reported
MAX_VAULT_TOKEN_WARN_S = 7 * 86_400.0
_RENEW_BELOW = 2 / 3  # of the token's lifetime
_WARN_BELOW = 1 / 4
_CHECKS_PER_LIFETIME = 6


class TokenRenewer:
    """Checks and renews the Vault token. `notice` is the warning for `holdfast status` and the console, or empty."""

    def __init__(
        self, client: VaultTransitClient, clock: Clock, observer: VaultMetrics, log: Log
    ) -> None:
        self.notice = ""
        self.problem_code = ""  # of the notice
        self._client = client
        self._clock = clock
        self._observer = observer
        self._log = log
        self._checked = ""  # the token of the last check
        self._looked_up = ""  # the last token that was allowed to look itself up
        self._due = self._expiry_s = 0.0
        self._event = ""

    async def run_once(self) -> None:
        """Checks the token when that is due, and as soon as the file holds another one."""
        try:
            token = await self._client.read_token()
        except VaultUnavailable as error:
            self._checked = ""
            self._report_unavailable(error)
            return
        now = self._clock.monotonic()
        if token != self._checked or now >= self._due:
            if token != self._looked_up:
                self._expiry_s = 0.0
            self._checked = token
            self._due = now + await self._check_and_renew(token)

    async def _check_and_renew(self, token: str) -> float:
        """Returns the seconds until the next check."""
        try:
            lease = await self._client.lookup_token()
            self._looked_up = token
            if lease.renewable and _is_due_for_renewal(lease):
                with suppress(VaultUnavailable):  # the second lookup shows the result
                    await self._client.renew_token(lease.creation_ttl)
                lease = await self._client.lookup_token()
        except VaultUnavailable as error:
            if type(error) is not VaultAccessDenied:
                self._report_unavailable(error)
            elif token == self._looked_up:
                self._report_unavailable(TokenRejected("Vault no longer accepts the node's token"))
            else:
                self._report_vault_state(
                    "vault token lookup denied",
                    "Vault denies auth/token/lookup-self, so the node cannot renew its token or warn before "
                    "it expires",
                )
                return VAULT_TOKEN_CHECK_INTERVAL_S
            return TRANSIT_BACKOFF_S
        self._expiry_s = self._clock.now() + lease.ttl if lease.expire_time else 0.0
        if _is_expiring(lease):
            self._report_vault_state(
                "vault token expiring",
                f"the Vault token expires in {format_duration(lease.ttl)} and cannot be renewed",
                expiring=True,
            )
        else:
            self._report_vault_state("", "")
        return min(
            VAULT_TOKEN_CHECK_INTERVAL_S, lease.creation_ttl / _CHECKS_PER_LIFETIME or float("inf")
        )

    def _report_unavailable(self, error: VaultUnavailable) -> None:
        notice = f"objects under Vault keys cannot be written, and reads may fail: {error}"
        self._report_vault_state("vault unavailable", notice, unavailable=True)

    def _report_vault_state(
        self, event: str, notice: str, *, unavailable: bool = False, expiring: bool = False
    ) -> None:
        if event != self._event:
            if event:
                self._log.warning(event, reason=notice)
            else:
                self._log.info("vault available")
        self._event, self.notice = event, notice
        other = "VaultTokenExpiring" if expiring else "VaultTokenUnchecked"
        self.problem_code = "VaultUnavailable" if unavailable else other
        self._observer.set_vault_state(
            unavailable=unavailable, expiring=expiring, expiry_s=self._expiry_s
        )


def _is_due_for_renewal(lease: TokenLease) -> bool:
    return lease.ttl < lease.creation_ttl * _RENEW_BELOW


def _is_expiring(lease: TokenLease) -> bool:
    """Returns whether the token ends soon. One that is still due after its renewal has reached its maximum TTL."""
    if not lease.expire_time or (lease.renewable and not _is_due_for_renewal(lease)):
        return False
    warn_s = max(lease.creation_ttl * _WARN_BELOW, MIN_VAULT_TOKEN_WARN_S)
    return lease.ttl < min(warn_s, MAX_VAULT_TOKEN_WARN_S)
