"""Tests that deleted cold data frees its space at a versioned target, and that nothing else is deleted there."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable

import pytest

from node.runtime.network.http_client import HttpResponse
from node.services.object_jobs.cold_links import LINKS
from tests.fakes.in_process_cluster import simulate_with
from tests.unit.services.object_jobs.cold_cluster import (
    ARCHIVE,
    LARGE,
    ColdCluster,
    small_and_quick,  # noqa: F401
)

pytestmark = pytest.mark.system

DENIED = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")
OCTETS = {"content-type": "application/octet-stream"}


def run(scenario: Callable[[ColdCluster], Awaitable[None]]) -> None:
    simulate_with(ColdCluster, scenario, nodes=2, drives=1)  # type: ignore[arg-type]


def make_name(number: int) -> str:
    return f"holdfast/{number:032x}"


async def transition(world: ColdCluster, *, is_target_versioned: bool = True) -> str:
    """Moves the object "k" to cold storage, and returns its remote name."""
    await world.begin(is_target_versioned=is_target_versioned)
    await world.write("k", LARGE)
    await world.midnight()
    await world.work(1)
    (name,) = await world.list_remote()
    return name


async def write_old_link(world: ColdCluster, name: str, size: int) -> None:
    """Stores a link of release 0.3.0 for a version that is gone."""
    link = {"bucket": "bucket", "key": "gone", "version": "null", "target": f"default/{ARCHIVE}"}
    data = json.dumps({**link, "size": size, "begun_s": world.clock.now()}).encode()
    documents = world.node(1).engine.data_path.documents
    await world.on(1, lambda _, d: documents.write(LINKS + name, data, expected=None, deadline=d))


def test_without_the_permission_data_is_hidden_and_reported_until_it_is_granted() -> None:
    async def scenario(world: ColdCluster) -> None:
        name = await transition(world)
        await world.delete("k")
        world.fault = lambda method, url: DENIED if "version" in url else None
        await world.sweep()
        await world.work(2)
        assert "s3:DeleteObjectVersion" in world.get_problem()
        assert await world.keys(bucket=ARCHIVE) == []
        assert await world.list_remote() == [name] * 2, "retries add no further markers"
        world.fault = lambda method, url: DENIED if "?versions" in url else None
        await world.work(2)
        assert await world.list_remote() == [] and not world.get_problem()

    run(scenario)


@pytest.mark.ci_cases("Suspended")
@pytest.mark.parametrize("versioning", ["Enabled", "Suspended"])
def test_data_from_before_versioning_is_freed(versioning: str) -> None:
    async def scenario(world: ColdCluster) -> None:
        await transition(world, is_target_versioned=False)

        def change(settings: dict[str, str]) -> None:
            settings["versioning"] = versioning

        await world.on(
            1, lambda o, d: o.configure_bucket(ARCHIVE, change, at_once=True, deadline=d)
        )
        await world.delete("k")
        await world.sweep()
        assert await world.list_remote() == [] and not world.get_problem()

    run(scenario)


def test_an_unversioned_target_needs_only_the_permission_to_delete() -> None:
    async def scenario(world: ColdCluster) -> None:
        await transition(world, is_target_versioned=False)
        await world.delete("k")
        world.fault = lambda method, url: None if method == "DELETE" and "?" not in url else DENIED
        await world.sweep()
        assert await world.list_remote() == [] and not world.get_problem()

    run(scenario)


def test_data_that_the_key_may_not_read_is_reported_until_it_may() -> None:
    async def scenario(world: ColdCluster) -> None:
        await transition(world)
        await world.delete("k")
        world.fault = lambda method, url: DENIED if method == "HEAD" else None
        await world.sweep()
        assert "s3:GetObject" in world.get_problem()
        world.fault = lambda method, url: None
        await world.work(2)
        assert await world.list_remote() == [] and not world.get_problem()

    run(scenario)


def test_a_version_of_another_writer_stays() -> None:
    async def scenario(world: ColdCluster) -> None:
        name = await transition(world)
        await world.write(name, LARGE[::-1], to=ARCHIVE, headers=OCTETS)
        await world.delete("k")
        for _ in range(2):
            await world.sweep()
        assert await world.list_remote() == [name] and not world.get_problem()
        assert await world.get(name, bucket=ARCHIVE) == LARGE[::-1]

    run(scenario)


def test_what_earlier_releases_uploaded_is_freed_and_unknown_data_stays() -> None:
    async def scenario(world: ColdCluster) -> None:
        async def write_remote(name: str, *contents: bytes | None) -> None:
            for data in contents:
                if data is None:
                    await world.delete(name, bucket=ARCHIVE)
                else:
                    await world.write(name, data, to=ARCHIVE, headers=OCTETS)

        referenced = await transition(world)
        await write_remote(referenced, None)  # by mistake
        await write_remote(make_name(1), b"twice", b"twice", None)
        await write_old_link(world, make_name(1), len(b"twice"))
        await write_old_link(world, make_name(2), 1)  # its upload never arrived
        kept = {
            make_name(5): (b"its link was lost, and someone has hidden it", None),
            make_name(6): (b"its link was lost",),
            make_name(7): (b"ours", b"hers", None),
            "holdfast/notes": (b"hers", None),
        }
        for name, contents in kept.items():
            await write_remote(name, *contents)
        await world.sweep()
        expected = [referenced] * 2 + [name for name, contents in kept.items() for _ in contents]
        assert await world.list_remote() == sorted(expected) and not world.get_problem()

    run(scenario)
