"""Answers the calls of the other store. Any node's main process can, and none keeps state between calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from node.base.errors import HoldfastError
from node.base.limits import MIB
from node.base.model.buckets import MIGRATION
from node.base.model.standby import UNSENT_BUCKET, Role, StandbyLink
from node.services.buckets.registry import BucketRegistry
from node.services.standby import key_messages, messages, roles
from node.services.standby.change_log import ChangeReader
from node.services.standby.coverage import StoreFacts
from node.services.standby.documents import LinkDocuments
from node.services.standby.identities import IdentitySource
from node.services.standby.interfaces import LinkRefused
from node.services.standby.peer import Peer
from node.services.standby.roles import Side
from node.services.standby.watch import INVITATION_S, LinkWatch

_BATCH_BYTES = 4 * MIB  # a response ends with the state that exceeds it
_DESCRIBED_AT_ONCE = 32
_MIGRATIONS_NAMED = 5


class Responder:
    def __init__(
        self,
        peer: Peer,
        watch: LinkWatch,
        documents: LinkDocuments,
        changes: ChangeReader,
        data: key_messages.PrimaryData,
        identities: IdentitySource,
        buckets: BucketRegistry,
        describe_store: Callable[[bytes], StoreFacts],
    ) -> None:
        self._peer = peer
        self._watch = watch
        self._documents = documents
        self._changes = changes
        self._data = data
        self._identities = identities
        self._buckets = buckets
        self._describe_store = describe_store

    async def handle_call(self, link: StandbyLink, message: bytes, deadline: float) -> bytes:
        call = messages.decode(message, messages.Call)
        request, sender = call.request, call.sender
        if self._peer.links.is_copy:
            # If it has the original's address, applications may be writing to it, so it steps down too.
            await self._peer.meet(link, sender, deadline=deadline)
            raise LinkRefused(
                "The other store is a copy, which takes no part in the link. If it replaces its original for good, "
                "run `holdfast drive choose` there and restart it."
            )
        if isinstance(request, messages.Join):
            return self._reply(await self._accept_standby(link, sender, request, deadline))
        if sender.cluster_id != link.peer_id:
            raise LinkRefused("The store at this address is linked to another one.")
        link = await self._peer.meet(link, sender, deadline=deadline)
        if isinstance(request, messages.Hello):
            await self._watch.record_contact(link, sender, request.progress, deadline)
            progress = await self._watch.report_progress(link, deadline)
            return self._reply(link, messages.Hello(progress))
        if link.role is Role.STANDBY or link.term != sender.term:
            return self._reply(link, is_answered=False)
        if isinstance(request, messages.Pause | messages.Resume | messages.HandOver):
            return self._reply(await self._switch(link, request, deadline))
        return self._reply(link, await self._answer(link, request, deadline))

    def _reply(self, link: StandbyLink, body: object = True, *, is_answered: bool = True) -> bytes:
        side = self._peer.describe_own_side(link)
        return messages.encode(
            messages.Reply(side, is_answered, msgspec.Raw(messages.encode(body)))
        )

    async def _accept_standby(
        self, link: StandbyLink, sender: Side, join: messages.Join, deadline: float
    ) -> StandbyLink:
        def accept(own: StandbyLink) -> StandbyLink:
            now_s = self._peer.now()
            if own.peer_id or now_s > own.since_s + INVITATION_S:
                raise LinkRefused(
                    "The token has expired. Run `holdfast standby invite` on the primary again."
                )
            return replace(
                own,
                secret=join.secret,
                peer_id=sender.cluster_id,
                peer_urls=join.urls,
                since_s=now_s,
            )

        return await self._peer.change_link(link, accept, deadline=deadline)

    async def _switch(
        self,
        link: StandbyLink,
        request: messages.Pause | messages.Resume | messages.HandOver,
        deadline: float,
    ) -> StandbyLink:
        if isinstance(request, messages.Pause) and (
            names := await self._list_migrating_buckets(deadline)
        ):
            raise LinkRefused(
                f"The primary is still migrating {', '.join(names)}, so the standby lacks some objects. "
                "Finish the migration first."
            )

        def change(own: StandbyLink) -> StandbyLink:
            if isinstance(request, messages.Pause):
                return roles.pause(own, request.switch_id, request.seen_since_s, self._peer.now())
            if isinstance(request, messages.Resume):
                return roles.resume(own, request.switch_id, self._peer.now())
            return roles.hand_over(
                own, request.switch_id, self._peer.now(), is_equal=request.is_equal
            )

        return await self._peer.change_link(link, change, deadline=deadline)

    async def _answer(self, link: StandbyLink, request: object, deadline: float) -> object:
        match request:
            case messages.Poll():
                return await self._poll(link, request, deadline)
            case messages.TakeOverflows(versions):
                await self._changes.acknowledge({}, versions, deadline=deadline)
                return True
            case messages.RaiseMark(old, new):
                mark, version = await self._documents.mark.read(link, deadline=deadline)
                if old <= (mark or 0) < new:
                    await self._documents.mark.write(link, new, expected=version, deadline=deadline)
                identity_version = await self._identities.read_version(deadline=deadline)
                return messages.MarkReply(mark or 0, identity_version)
            case messages.RequestVerify():
                now_s = self._peer.now()
                await self._documents.verify.write(link, now_s, expected=None, deadline=deadline)
                return True
            case messages.ReadIdentityVersion():
                began_s = self._peer.now()
                return began_s, await self._identities.read_version(deadline=deadline)
            case messages.ReadIdentities(inner):
                return await self._identities.handle(inner, deadline=deadline)
            case messages.DescribePrimary():
                return await self._describe_primary(link, deadline)
            case messages.DescribeKeys(requests):
                return await self._describe_keys(requests)
            case key_messages.ReadData():
                return await self._data.read_data(request)
            case key_messages.ListKeys():
                return await self._data.list_keys(request)
            case key_messages.DescribeBucket():
                return await self._data.describe_bucket(request)
        assert isinstance(request, key_messages.ListBuckets)
        return await self._data.list_buckets(request)

    async def _poll(
        self, link: StandbyLink, poll: messages.Poll, deadline: float
    ) -> messages.PollReply:
        await self._changes.acknowledge(poll.applied, {}, deadline=deadline)
        began_s = self._peer.now()
        page = await self._changes.read(poll.known, with_contents=poll.has_room, deadline=deadline)
        mark, _ = await self._documents.mark.read(link, deadline=deadline)
        requested_s, version = await self._documents.verify.read(link, deadline=deadline)
        return messages.PollReply(began_s, page, mark or 0, version if requested_s else 0)

    async def _describe_keys(self, requests: list[key_messages.DescribeKey]) -> list[msgspec.Raw]:
        """One damaged key must not fail the others."""
        found: dict[int, msgspec.Raw] = {}
        pending, size = enumerate(requests), 0

        async def describe_pending() -> None:
            nonlocal size
            for index, request in pending:  # one iterator for all tasks
                try:
                    state: object = await self._data.describe_key(request)
                except HoldfastError as error:
                    state = str(error)
                found[index] = msgspec.Raw(messages.encode(state))
                size += len(found[index])
                if size > _BATCH_BYTES:
                    return

        await asyncio.gather(*(describe_pending() for _ in range(_DESCRIBED_AT_ONCE)))
        states: list[msgspec.Raw] = []
        size = 0
        while len(states) in found and size <= _BATCH_BYTES:
            states.append(found[len(states)])
            size += len(states[-1])
        return states

    async def _describe_primary(self, link: StandbyLink, deadline: float) -> messages.PrimaryFacts:
        try:
            await self._watch.greet(link, deadline=deadline)
            standby_error = ""
        except HoldfastError as error:
            standby_error = str(error)
        migrating = await self._list_migrating_buckets(deadline)
        page = await self._buckets.list_page("", 1, prefix=UNSENT_BUCKET, deadline=deadline)
        has_unsent = any(each.name == UNSENT_BUCKET for each in page.buckets)
        return messages.PrimaryFacts(
            self._describe_store(link.secret), migrating, has_unsent, standby_error
        )

    async def _list_migrating_buckets(self, deadline: float) -> tuple[str, ...]:
        page = await self._buckets.list_page(
            "", _MIGRATIONS_NAMED, setting=MIGRATION, deadline=deadline
        )
        return tuple(each.name for each in page.buckets)
