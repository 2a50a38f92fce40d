"""Generated histories of buckets and of the keys and links that were made for them, with a reference.

The reference is one rule: a key or link works while the bucket for which it was made exists, and a statement that was
written by hand works for any bucket of its name.
"""

from __future__ import annotations

import json
import random
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from iam.bucket_keys import PATH, BucketAccess, build_user_name
from tests.sim.client import Response
from tests.sim.open_requests import JSON, Actor, policy, statement
from tests.sim.sample_requests import CONSOLE_PORT
from tests.sim.world import ROOT, ROOT_SECRET, SimulatedCluster

NAMES = ("photos", "photos-read-only")  # the second looks like the name of a policy


@dataclass
class Key:
    """A bucket key, or a session that comes from one."""

    actor: Actor
    user: dict[str, Any]  # shared with its sessions: "name", and "by_hand" once it may read by name
    bucket: str
    life: int
    read_only: bool


@dataclass
class Link:
    method: str
    url: str
    bucket: str
    life: int


class Lives:
    """Changes a cluster through its APIs, and knows what each key and link may do."""

    def __init__(self, world: SimulatedCluster, seed: int) -> None:
        self.world, self.rng = world, random.Random(seed)
        self.root = Actor(world, ROOT, ROOT_SECRET)
        self.current: dict[str, int] = {}  # the life of each bucket that exists
        self.keys: list[Key] = []
        self.links: list[Link] = []
        self.steps: list[str] = []

    def pick_node(self) -> int:
        return self.rng.choice(list(self.world.boxes))

    async def send(
        self, actor: Actor, method: str, path: str, node: int = 0, **how: Any
    ) -> Response:
        headers = actor.headers | how.pop("headers", {})
        node = node or self.pick_node()
        return await actor.client.request(node, method, path, headers=headers, **how)

    async def admin(self, method: str, path: str, body: object = None, **how: Any) -> Any:
        data = b"" if body is None else json.dumps(body).encode()
        response = await self.send(
            self.root, method, path, headers=JSON, body=data, port=CONSOLE_PORT, **how
        )
        assert 200 <= response.status < 300, response.body
        return json.loads(response.body or b"null")

    # ---- steps ----
    async def step(self) -> None:
        bucket = self.rng.choice(NAMES)
        choices = [self.create]
        if bucket in self.current:
            choices = [self.delete, self.grant, self.grant_as_0_4, self.share, self.replace]
            choices += [self.extend, self.rename, self.open_session] * bool(self.keys)
        chosen = self.rng.choice(choices)
        self.steps.append(f"{chosen.__name__} {bucket}")
        await chosen(bucket)

    async def create(self, bucket: str, node: int = 0) -> None:
        node = node or self.pick_node()
        self.world.boxes[node].wall_offset_s = self.rng.uniform(-20, 20)  # also steps back
        assert (await self.send(self.root, "PUT", f"/{bucket}", node)).status == 200
        assert (await self.send(self.root, "PUT", f"/{bucket}/a", node, body=b"x")).status == 200
        self.current[bucket] = self.rng.getrandbits(64)

    async def delete(self, bucket: str, node: int = 0) -> None:
        force = {"x-minio-force-delete": "true"}
        response = await self.send(self.root, "DELETE", f"/{bucket}", node, headers=force)
        assert response.status == 204, response.reason
        del self.current[bucket]

    async def replace(self, bucket: str) -> None:
        await self.delete(bucket)
        await self.create(bucket)

    async def grant(self, bucket: str, read_only: bool | None = None) -> None:
        read_only = self.rng.random() < 0.3 if read_only is None else read_only
        path = f"/admin/v1/buckets/{bucket}/keys"
        made = await self.admin("POST", path, {"read_only": read_only})
        actor = Actor(self.world, made["access_key"], made["secret_key"])
        self.keys.append(
            Key(actor, {"name": made["user"]}, bucket, self.current[bucket], read_only)
        )

    async def grant_as_0_4(self, bucket: str) -> None:
        """Stores what that release did. Only the order of times links it to its bucket, so they must be in order."""
        created_s = (await self.admin("GET", f"/api/buckets/{bucket}"))["created_s"]
        clock = self.world.boxes[max(self.world.boxes)]
        clock.wall_offset_s += max(0.0, created_s - clock.wall_s())
        access, name = BucketAccess(bucket, False), build_user_name(bucket, self.rng.randbytes(4))
        await self.root.iam("CreateUser", UserName=name, Path=PATH)
        document = {"PolicyDocument": json.dumps(access.build_policy())}
        await self.root.iam(
            "PutUserPolicy", UserName=name, PolicyName=access.policy_name, **document
        )
        actor = await self.root.iam("CreateAccessKey", UserName=name)
        user = {"name": name, "is_old": True}
        self.keys.append(Key(actor, user, bucket, self.current[bucket], False))

    async def share(self, bucket: str) -> None:
        self.root.start_console_session()
        for method in ("GET", "PUT"):
            response = await self.root.client.request(
                1,
                "POST",
                f"/api/buckets/{bucket}/links",
                headers=self.root.session | JSON,
                body=json.dumps({"key": "a", "method": method}).encode(),
                port=CONSOLE_PORT,
                service="",
            )
            assert response.status == 200, response.body
            url = json.loads(response.body)["url"]
            self.links.append(Link(method, url, bucket, self.current[bucket]))

    async def extend(self, _: str) -> None:
        """Adds a statement to the very policy that the command wrote, or adds another policy."""
        key = self.rng.choice(self.keys)
        name, title = key.user["name"], BucketAccess(key.bucket, key.read_only).policy_name
        reading = statement("Allow", "s3:GetObject", f"arn:aws:s3:::{key.bucket}/*")
        if self.rng.random() < 0.5:
            title, statements = "by-hand", []
        else:
            page = await self.admin("GET", "/admin/v1/identities/declarations")
            assert title in page["entities"][name]["inline_policies"]
            user = self.world.engine(1).identity.replica.snapshot.directory.user_index[name]
            stored = next(each.document for each in user.inline if each.name == title)
            statements = json.loads(stored)["Statement"]
        document = policy(*statements, reading)
        await self.root.iam(
            "PutUserPolicy", UserName=name, PolicyName=title, PolicyDocument=document
        )
        key.user["by_hand"] = True

    async def rename(self, _: str) -> None:
        # A renamed user of 0.4.0 is protected only by the clocks, which these histories set back.
        if users := [key.user for key in self.keys if "is_old" not in key.user]:
            user, new = self.rng.choice(users), f"app{self.rng.getrandbits(32)}"
            await self.root.iam("UpdateUser", UserName=user["name"], NewUserName=new, NewPath="/")
            user["name"] = new

    async def open_session(self, _: str) -> None:
        key = self.rng.choice([key for key in self.keys if not key.actor.headers])
        session = await key.actor.iam("GetSessionToken", "sts")
        self.keys.append(Key(session, key.user, key.bucket, key.life, key.read_only))

    # ---- checks ----
    async def try_key(self, key: Key, node: int = 0) -> dict[str, bool]:
        async def works(method: str, path: str = "", **how: Any) -> bool:
            response = await self.send(key.actor, method, f"/{key.bucket}{path}", node, **how)
            return response.status in (200, 204)

        creation = await self.send(key.actor, "PUT", f"/{key.bucket}", node)
        assert creation.code in ("AccessDenied", "BucketAlreadyOwnedByYou"), creation.reason
        return {
            "get": await works("GET", "/a"),
            "list": await works("GET"),
            "put": await works("PUT", "/b", body=b"y"),
            "delete": await works("DELETE", "/b"),
            "owns": creation.code == "BucketAlreadyOwnedByYou",
        }

    async def try_link(self, link: Link, node: int = 0) -> bool:
        url = urlsplit(link.url)
        response = await self.send(
            Actor(self.world),
            link.method,
            unquote(url.path),
            node,
            query=parse_qsl(url.query),
            headers={"host": url.netloc},
            body=b"x" if link.method == "PUT" else b"",
            service="",
        )
        return response.status == 200

    async def check(self) -> None:
        listed = {row["user"]: row for row in (await self.admin("GET", "/admin/v1/keys"))["keys"]}
        for key in self.rng.sample(self.keys, min(3, len(self.keys))):
            is_valid = self.current.get(key.bucket) == key.life
            by_hand = "by_hand" in key.user and key.bucket in self.current
            expected = dict.fromkeys(("put", "delete", "owns"), is_valid and not key.read_only)
            expected |= {"get": is_valid or by_hand, "list": is_valid}
            assert await self.try_key(key) == expected, f"a key after {self.steps}"
            deleted = listed[key.user["name"]]["deleted_buckets"]
            assert deleted == ([] if is_valid else [key.bucket]), f"the list after {self.steps}"
        for link in self.rng.sample(self.links, min(2, len(self.links))):
            is_valid = self.current.get(link.bucket) == link.life
            assert await self.try_link(link) == is_valid, f"a link after {self.steps}"
