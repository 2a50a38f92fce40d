"""Gives a simulated cluster one side of a link, without another store, and reads its change log."""

from __future__ import annotations

import asyncio
import base64
import hashlib

from node.base.model.standby import Role, StandbyLink
from node.services.standby.change_log import ChangeReader
from tests.sim.world import SimClock


async def set_role(world, role, *, via=1, term=1, peer_id="peer", peer_urls=()):
    link = StandbyLink(secret=bytes(32), role=role, term=term, peer_id=peer_id, peer_urls=peer_urls)
    links = world.engine(via).identity.standby_link
    await world.on(via, links.update(lambda _: link, deadline=world.now + 30))


async def start_primary(world):
    await world.start()
    await set_role(world, Role.PRIMARY)


def open_reader(world, via=1):
    path = world.engine(via).data_path
    return ChangeReader(path.documents, path.lister, SimClock(world.boxes[via]))


async def take_changes(world, via=1):
    """Empties the log. Returns its changes and the marked buckets."""
    reader, changes, marked = open_reader(world, via), set(), set()
    while True:
        page = await world.on(via, reader.read({}, deadline=world.now + 30))
        if not page.versions and not page.overflowed:
            return changes, marked
        changes |= {one.change for _, some in page.documents.values() for one in some}
        marked |= page.overflowed.keys()
        read = {name: version for name, (version, _) in page.documents.items()}
        await world.on(via, reader.acknowledge(read, page.overflowed, deadline=world.now + 30))


async def send(world, method, path, query="", body=b"", *, via=1, **headers):
    body = body.encode() if isinstance(body, str) else body
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    if body:
        headers["content-md5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
    pairs = [item.partition("=")[::2] for item in query.split("&") if item]
    return await world.client.request(via, method, path, query=pairs, headers=headers, body=body)


async def allow_forms(world, bucket, **headers):
    """Creates a bucket that takes anonymous uploads."""
    await send(world, "PUT", f"/{bucket}", **headers)
    await send(world, "DELETE", f"/{bucket}", "publicAccessBlock")
    statement = f'"Effect":"Allow","Principal":"*","Action":"s3:PutObject","Resource":"arn:aws:s3:::{bucket}/*"'
    policy = f'{{"Version":"2012-10-17","Statement":[{{{statement}}}]}}'
    return await send(world, "PUT", f"/{bucket}", "policy", policy)


async def cut_all_power(world):
    for number in world.boxes:
        world.power_off(number)
    await asyncio.sleep(1)
    for number in world.boxes:
        world.power_on(number)
    await world.wait_healthy(120)
