"""Defines a crash scenario, and the test data and helpers that scenarios share."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Hashable, Mapping
from dataclasses import dataclass, field
from typing import Any

from node.base.errors import NoSuchKey
from node.base.limits import KIB
from node.base.model.listings import ListRequest
from tests.crash.cluster import OTHER, CrashCluster, retry_unavailable
from tests.fakes.in_process_cluster import make_data

# Small stripes follow the same rules and halve the run time.
STRIPE_BYTES, INLINE_SHARD_BYTES, PART_BYTES = 64 * KIB, 2 * KIB, 20_000
SMALL_BYTES, LARGE_BYTES = 2_000, STRIPE_BYTES + 30_000  # inline; two stripes in shard files
KEY = "k"

SMALL_OLD, SMALL_NEW = make_data(SMALL_BYTES, 1), make_data(SMALL_BYTES, 2)
LARGE_OLD, LARGE_NEW = make_data(LARGE_BYTES, 3), make_data(LARGE_BYTES, 4)

Step = Callable[[CrashCluster], Awaitable[Any]]
Observer = Callable[[CrashCluster, int], Awaitable[Hashable]]
Read = Callable[[Any], bool]  # tells whether a state explains the result of one read


class ReadsDisagree(AssertionError):
    """No single state explains an observer's reads. Only a write that commits between them may cause that."""

    def __init__(self, message: str, reads: list[Read]) -> None:
        super().__init__(message)
        self.reads = reads


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """One request. `act` sends it to the coordinator, and may return the name of the state that it guarantees."""

    name: str
    prepare: Step
    act: Step
    observe: Observer
    states: Mapping[str, Hashable]  # allowed states, oldest first; "old" and "new" may be equal
    retry: Step | None = None  # run by the client if it got no response
    last: Step | None = None  # must succeed at the end
    other: int = OTHER  # the node that Victim.OTHER powers off
    has_upload: bool = False  # a multipart upload, which ends with the scenario
    options: Mapping[str, Any] = field(default_factory=dict)  # arguments of the cluster


def prepare_bucket(data: bytes | None, key: str = KEY) -> Step:
    async def prepare(world: CrashCluster) -> None:
        await world.bucket()
        if data is not None:
            await world.put(key, data, at=4)

    return prepare


def etag_of(data: bytes) -> str:
    return hashlib.md5(data, usedforsecurity=False).hexdigest()


def size_of(data: bytes | None) -> int | None:
    return None if data is None else len(data)


async def get_and_list(world: CrashCluster, at: int, key: str) -> tuple[bytes | None, int | None]:
    """Returns a key's data, and its size in a later listing."""

    async def get() -> bytes | None:
        try:
            return await world.get(key, at=at)
        except NoSuchKey:
            return None

    data: bytes | None = await retry_unavailable(get)
    page = await retry_unavailable(
        lambda: world.on(
            at, lambda o, d: o.list_objects("bucket", ListRequest(prefix=key), deadline=d)
        )
    )
    return data, {o.key: o.size for o in page.objects}.get(key)


async def observe_object(world: CrashCluster, at: int, key: str = KEY) -> bytes | None:
    """Returns a key's data as one node serves it, and checks that the listing agrees."""
    data, listed = await get_and_list(world, at, key)
    if listed != size_of(data):
        raise ReadsDisagree(
            f"node {at}: GET ({size_of(data)}) and the listing ({listed}) disagree",
            [lambda state: state == data, lambda state: size_of(state) == listed],
        )
    return data
