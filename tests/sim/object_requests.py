"""S3 requests for the objects of a simulated cluster."""

from __future__ import annotations

from tests.sim.world import SimulatedCluster


async def put(world: SimulatedCluster, number: int, key: str, body: bytes) -> None:
    response = await world.client.request(number, "PUT", f"/bucket/{key}", body=body)
    assert response.status == 200, response


async def get(world: SimulatedCluster, number: int, key: str) -> bytes:
    response = await world.client.request(number, "GET", f"/bucket/{key}")
    assert response.status == 200, response
    return response.body


async def keys(world: SimulatedCluster, number: int) -> list[str]:
    response = await world.client.request(number, "GET", "/bucket", query=[("list-type", "2")])
    assert response.status == 200, response
    return [part.split(b"<")[0].decode() for part in response.body.split(b"<Key>")[1:]]
