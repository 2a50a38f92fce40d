"""Limits the functions and calls on the path of a small request, over all nodes and drives (without sockets).

Raise a limit only with a reason. `pytest -s` prints the path.
"""

import asyncio
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[2]
PRODUCT = tuple(f"{ROOT / package}/" for package in ("node", "erasure", "locks", "iam"))
REQUESTS = 40
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


@pytest.mark.parametrize(("method", "most"), [("PUT", (314, 1200)), ("GET", (210, 630))])
def test_small_request_path_stays_short(method, most):
    check_path(method, "new" if method == "PUT" else "old", most)


@pytest.mark.parametrize(("keys", "most"), [("new", (420, 1990)), ("old", (490, 3380))])
def test_versioned_put_path_stays_short(keys, most):
    check_path("PUT", keys, most, is_versioned=True)


def check_path(method, keys, most, *, is_versioned=False):
    entered = Counter()

    def count(frame, event, _):
        if event == "call" and frame.f_code.co_filename.startswith(PRODUCT):
            entered[frame.f_code] += 1

    async def requests(world: SimulatedCluster, method: str, prefix: str) -> None:
        body = bytes(4096) if method == "PUT" else b""
        for number in range(REQUESTS):
            response = await world.client.request(1, method, f"/bucket/{prefix}{number}", body=body)
            assert response.status == 200
        await asyncio.sleep(0.1)  # commit notifications

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        assert (await world.client.request(1, "PUT", "/bucket")).status == 200
        if is_versioned:
            query = [("versioning", "")]
            await world.client.request(1, "PUT", "/bucket", query=query, body=VERSIONING)
        await requests(world, "PUT", "old")
        for number in world.boxes:
            await world.engine(number).runner.stop()
        sys.setprofile(count)
        try:
            await requests(world, method, keys)
        finally:
            sys.setprofile(None)

    simulate(scenario, seed=1)
    way = {code: times / REQUESTS for code, times in entered.items() if times >= REQUESTS}
    for code, times in way.items():
        print(f"{times:5.1f} {Path(code.co_filename).relative_to(ROOT)} {code.co_qualname}")
    found = len(way), round(sum(way.values()))
    print(f"{method}: functions, calls: {found}")
    assert all(count <= bound for count, bound in zip(found, most, strict=True))
