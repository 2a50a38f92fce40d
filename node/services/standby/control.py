"""The operator's commands for a standby. Any node can carry them out, and each may be repeated."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from node.base.errors import HoldfastError
from node.base.model.standby import (
    ROLE_LEASE_S,
    UNSENT_BUCKET,
    PromotionPlan,
    Role,
    StandbyLink,
    StandbyStatus,
    UnsentEntry,
)
from node.runtime.interfaces import Rng
from node.services.standby import messages, roles
from node.services.standby.documents import FollowerState
from node.services.standby.follower import FollowerServices
from node.services.standby.interfaces import UNKNOWN_LINK, LinkRefused
from node.services.standby.peer import BothAreStandbys, PrimaryRolledBack
from node.services.standby.token import Invitation, decode_token, encode_token
from node.services.standby.version_ranges import find_bucket
from node.services.standby.watch import HELLO_TIMEOUT_S, INVITATION_S, LinkWatch

_SECRET_BYTES = 32
_CATCH_UP_S = 15.0  # for which a planned switch may keep clients waiting
_CHECK_INTERVAL_S = 0.1


class StandbyControl:
    def __init__(
        self,
        services: FollowerServices,
        watch: LinkWatch,
        rng: Rng,
        list_own_urls: Callable[[], tuple[str, ...]],
        require_finalized: Callable[[], None],
    ) -> None:
        self._services = services
        self._peer, self._clock = services.peer, services.clock
        self._links, self._now = services.peer.links, services.peer.now
        self._watch = watch
        self._rng = rng
        self._list_own_urls = list_own_urls
        self._require_finalized = require_finalized
        self.read_status = watch.read_status

    def get_cached_status(self) -> StandbyStatus | None:
        return self._watch.cached_status

    # ---- linking ----
    async def invite(self, urls: Sequence[str], *, deadline: float) -> tuple[str, float]:
        """Returns a token and the time when it expires."""
        self._require_finalized()
        if await find_bucket(
            self._services.objects, UNSENT_BUCKET, fresh=True
        ) and not await self._services.unsent.count(deadline=deadline):
            raise LinkRefused(
                f"A standby needs the bucket name {UNSENT_BUCKET} for itself. Move that bucket's objects and delete it."
            )
        link = StandbyLink(
            secret=self._rng.bytes(_SECRET_BYTES),
            role=Role.PRIMARY,
            own_urls=tuple(urls) or self._list_own_urls(),
            since_s=self._now(),
        )

        def replace_invitation(own: StandbyLink | None) -> StandbyLink:
            if own is not None and own.role is Role.STANDBY:
                raise LinkRefused("This store is a standby, so it cannot have one of its own.")
            if own is not None and own.peer_id:
                raise LinkRefused(
                    "This store already has a standby. To replace it, run `holdfast standby remove` first."
                )
            return link

        await self._links.update(replace_invitation, deadline=deadline)
        token = encode_token(Invitation(link.secret, link.own_urls, self._peer.cluster_id))
        return token, link.since_s + INVITATION_S

    async def follow(self, token: str, urls: Sequence[str], *, deadline: float) -> None:
        invitation = decode_token(token)
        self._require_finalized()
        if invitation.cluster_id == self._peer.cluster_id:
            raise LinkRefused(
                "This store made the token. Run `holdfast standby follow` on the new, empty store."
            )
        earlier = await self._links.read(deadline=deadline)
        if earlier is not None and earlier.peer_id:
            if earlier.role is not Role.STANDBY:
                raise LinkRefused("This store is the primary of another standby.")
            if await self._is_accepted(earlier, deadline):
                if earlier.peer_id == invitation.cluster_id:
                    return
                raise LinkRefused("This store is already the standby of another primary.")
        await self._require_empty(deadline)
        link = StandbyLink(
            secret=self._rng.bytes(_SECRET_BYTES),
            role=Role.STANDBY,
            peer_id=invitation.cluster_id,
            peer_urls=invitation.urls,
            own_urls=tuple(urls) or self._list_own_urls(),
            since_s=self._now(),
        )
        # Stored first, so that the primary never has a secret that this store has lost.
        await self._links.update(lambda _own: link, deadline=deadline)
        try:
            await self._require_empty(deadline)  # a client may have written just before
            await self._join(link, invitation, deadline)
        except HoldfastError:
            await self._links.update(lambda _own: earlier, deadline=deadline)
            raise

    async def _require_empty(self, deadline: float) -> None:
        page = await self._services.objects.list_bucket_page("", 1, deadline=deadline)
        if page.buckets or not await self._services.identities.is_empty(deadline=deadline):
            found = (
                f"the bucket {page.buckets[0].name}" if page.buckets else "identities of its own"
            )
            raise LinkRefused(
                f"This store has {found}. Following a primary would delete what the primary lacks, so a standby "
                "must start as a new, empty store."
            )

    async def _join(self, link: StandbyLink, invitation: Invitation, deadline: float) -> None:
        join, invited = (
            messages.Join(link.secret, link.own_urls),
            replace(link, secret=invitation.secret),
        )
        try:
            await self._peer.call(
                invited, join, bool, deadline=self._limit(deadline, 2 * HELLO_TIMEOUT_S)
            )
        except HoldfastError as error:
            if await self._is_accepted(link, deadline):  # only the response was lost
                return
            if UNKNOWN_LINK in str(error):
                raise LinkRefused(
                    "The primary does not know this token: it has been used, withdrawn or replaced. "
                    "Run `holdfast standby invite` on the primary again."
                ) from None
            raise

    async def _is_accepted(self, link: StandbyLink, deadline: float) -> bool:
        try:
            await self._watch.greet(link, deadline=deadline)
        except HoldfastError:
            return False
        return True

    async def set_peer_urls(self, urls: Sequence[str], *, deadline: float) -> None:
        link = await self._read_link(deadline)
        await self._peer.change_link(
            link, lambda own: replace(own, peer_urls=tuple(urls)), deadline=deadline
        )

    async def remove(self, *, deadline: float) -> None:
        def forget(own: StandbyLink | None) -> None:
            if own is not None and own.role is Role.STANDBY:
                raise LinkRefused(
                    "This store is a standby. To use it on its own, remove the link on the primary, then run "
                    "`holdfast standby promote` and `holdfast standby remove` here."
                )

        await self._links.update(forget, deadline=deadline)
        while await self._services.changes.clear(deadline=deadline):
            pass  # the deadline ends it

    async def verify(self, *, deadline: float) -> None:
        link = await self._read_link(deadline)
        if link.role is Role.STANDBY:
            until = self._limit(deadline, HELLO_TIMEOUT_S)
            await self._peer.call(link, messages.RequestVerify(), bool, deadline=until)
        else:
            document = self._services.documents.verify
            await document.write(link, self._now(), expected=None, deadline=deadline)

    # ---- promotion ----
    async def plan_promotion(self, *, deadline: float) -> PromotionPlan:
        link, fault = await self._read_link(deadline), None
        if link.role is Role.STANDBY:
            try:
                await self._check_primary(link, deadline)
            except HoldfastError as error:
                fault = error
        return PromotionPlan(
            is_planned=fault is None,
            reason=str(fault or "").rstrip("."),
            is_outdated=isinstance(fault, BothAreStandbys) and fault.is_outdated,
            is_unlinked=UNKNOWN_LINK in str(fault),
            status=await self.read_status(deadline=deadline),
        )

    async def _check_primary(self, link: StandbyLink, deadline: float) -> roles.Side:
        """Raises unless the primary responds, and has everything that this store has."""
        mark = (await self._read_state(link, deadline)).mark
        found, primary = await self._peer.call(
            link,
            messages.RaiseMark(0, 0),
            messages.MarkReply,
            deadline=self._limit(deadline, HELLO_TIMEOUT_S),
        )
        if found.mark < mark:
            raise PrimaryRolledBack()
        return primary

    async def promote(self, *, failover: bool, deadline: float) -> None:
        link = await self._read_link(deadline)
        if link.role is not Role.STANDBY:
            return
        await (self._fail_over if failover else self._switch)(link, deadline)

    async def _fail_over(self, link: StandbyLink, deadline: float) -> None:
        fork_s = (await self._read_state(link, deadline)).complete.primary_s
        link = await self._peer.change_link(
            link, lambda own: roles.fail_over(own, fork_s, self._now()), deadline=deadline
        )
        await self._is_accepted(link, deadline)  # a former primary that can hear this stops at once

    async def _switch(self, link: StandbyLink, deadline: float) -> None:
        switch_id = self._rng.bytes(8).hex()

        async def call(request: messages.Request) -> None:
            until = self._limit(deadline, HELLO_TIMEOUT_S)
            await self._peer.call(link, request, bool, deadline=until)

        primary = await self._check_primary(link, deadline)
        try:
            await call(messages.Pause(switch_id, primary.since_s))
            # Afterwards no process of the primary acknowledges a change, so the next poll finds the last ones.
            await self._clock.sleep(ROLE_LEASE_S * 1.1)
            link = await self._peer.change_link(
                link, lambda own: replace(own, switch_id=switch_id), deadline=deadline
            )
            await self._wait_until_drained(link, deadline)
            status = await self.read_status(deadline=deadline)
            is_equal = not (status.own_unsent or status.progress.retained)
            await call(messages.HandOver(switch_id, is_equal))  # its response promotes this store
        except HoldfastError:
            with suppress(HoldfastError):  # otherwise the pause expires
                await call(messages.Resume(switch_id))
            if (await self._read_link(deadline)).role is Role.STANDBY:
                raise

    async def _wait_until_drained(self, link: StandbyLink, deadline: float) -> None:
        until = min(self._clock.monotonic() + _CATCH_UP_S, deadline - HELLO_TIMEOUT_S)
        while (
            state := await self._read_state(link, deadline)
        ).complete.switch_id != link.switch_id:
            if self._clock.monotonic() >= until:
                raise LinkRefused(
                    "The standby did not catch up in time, so nothing was switched. "
                    + (state.progress.error or "Try again when clients write less.")
                )
            await self._clock.sleep(_CHECK_INTERVAL_S)

    # ---- what a former primary had not sent ----
    async def list_unsent(
        self, after: str, limit: int, *, deadline: float
    ) -> tuple[list[UnsentEntry], str]:
        return await self._services.unsent.list_page(after, limit, deadline=deadline)

    async def discard_unsent(self, *, deadline: float) -> bool:
        """Discards a page, and returns whether more remain."""
        link = await self._links.read(deadline=deadline)
        is_standby = link is not None and link.role is Role.STANDBY
        if (
            link is not None
            and is_standby
            and (await self._read_state(link, deadline)).is_rejoining
        ):
            raise LinkRefused(
                "The list is not complete yet. Run `holdfast standby --wait`, and look at it again."
            )
        has_more = await self._services.unsent.discard_page(
            deletes_kept=is_standby, deadline=deadline
        )
        self._watch.forget_unsent_count()
        return has_more

    async def _read_link(self, deadline: float) -> StandbyLink:
        link = await self._links.read(deadline=deadline)
        if link is None or not link.peer_id:
            raise LinkRefused(
                "This store is not linked to another one. Run `holdfast standby invite` on the primary."
            )
        return link

    async def _read_state(self, link: StandbyLink, deadline: float) -> FollowerState:
        state, _ = await self._services.documents.state.read(link, deadline=deadline)
        return state or FollowerState(is_rejoining=link.may_have_unsent)

    def _limit(self, deadline: float, timeout_s: float) -> float:
        return min(deadline, self._clock.monotonic() + timeout_s)
