"""Writes data that expires or is retained, changes the clocks, and checks what is left."""

import base64
import hashlib
import json

from tests.sim.sample_requests import CONSOLE_PORT

DAY, YEAR = 86_400, 365 * 86_400
RULES = (
    "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><Expiration><Days>5</Days></Expiration>"
    "<NoncurrentVersionExpiration><NoncurrentDays>5</NoncurrentDays></NoncurrentVersionExpiration>"
    "<AbortIncompleteMultipartUpload><DaysAfterInitiation>5</DaysAfterInitiation>"
    "</AbortIncompleteMultipartUpload></Rule></LifecycleConfiguration>"
)
LOCK = (
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>COMPLIANCE</Mode><Days>5</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)
VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


class Owner:
    """Uses node 1, and shares its clock."""

    def __init__(self, world):
        self.world = world
        world.true_wall_s = world.boxes[1].wall_s

    async def send(self, method, path, body="", status=200, **query):
        headers = {"content-md5": base64.b64encode(hashlib.md5(body.encode()).digest()).decode()}
        response = await self.world.client.request(
            1, method, path, query=list(query.items()), headers=headers, body=body.encode()
        )
        assert response.status == status, response
        return response

    async def call(self, method, path, body=None, node=1):
        response = await self.world.client.request(
            node,
            method,
            f"/admin/v1{path}",
            port=CONSOLE_PORT,
            headers={"content-type": "application/json"},
            body=b"" if body is None else json.dumps(body).encode(),
        )
        return response.status, json.loads(response.body)

    async def confirm(self, node=1, **wanted):
        return (await self.call("POST", "/clock/confirm", wanted, node))[0]

    async def list_problems(self):
        return {each["code"] for each in (await self.call("GET", "/cluster"))[1]["problems"]}

    def set_clocks(self, offset_s):
        for box in self.world.boxes.values():
            box.wall_offset_s = offset_s

    async def reboot(self, offset_s, *numbers):
        for number in numbers or self.world.boxes:
            self.world.power_off(number)
            self.world.boxes[number].wall_offset_s = offset_s
            self.world.power_on(number)
        await self.world.wait_healthy(120)

    async def write(self):
        for path, name, setting in (("/data", "lifecycle", RULES), ("/worm", "object-lock", LOCK)):
            await self.send("PUT", path)
            await self.send("PUT", path, VERSIONING, versioning="")
            await self.send("PUT", path, setting, **{name: ""})
        self.version = (await self.send("PUT", "/worm/a", "x")).headers["x-amz-version-id"]
        for key in ("current", "deleted", "batch"):
            await self.send("PUT", f"/data/{key}", "x")
        await self.send("DELETE", "/data/deleted", status=204)
        await self.send(
            "POST", "/data", "<Delete><Object><Key>batch</Key></Object></Delete>", delete=""
        )
        await self.send("POST", "/data/upload", uploads="")

    async def apply_rules(self):
        """Returns how many versions, current objects and uploads are left after a scan."""
        job = self.world.engine(1).lifecycle
        await self.send("DELETE", "/data", status=204, lifecycle="")
        await self.send("PUT", "/data", RULES, lifecycle="")
        began_s = self.world.boxes[1].wall_s()
        await self.world.until(lambda: 0 <= job.status.finished_s - began_s < 30, 30)
        found = [("versions", b"<Version>"), ("prefix", b"<Contents>"), ("uploads", b"<Upload>")]
        return [(await self.send("GET", "/data", **{q: ""})).body.count(tag) for q, tag in found]

    async def check_kept(self):
        await self.send("DELETE", "/worm/a", status=403, versionId=self.version)
        await self.send("PUT", "/worm/a", "<Retention/>", status=403, retention="")
        entry = "<Object><Key>{}</Key><VersionId>" + self.version + "</VersionId></Object>"
        batch = f"<Delete>{''.join(map(entry.format, 'abcdefgh'))}</Delete>"
        assert b"AccessDenied" in (await self.send("POST", "/worm", batch, delete="")).body
        assert await self.apply_rules() == [3, 1, 1]

    async def check_expired(self):
        assert await self.apply_rules() == [1, 0, 0]
        await self.send("DELETE", "/worm/a", status=204, versionId=self.version)
        assert "ClockJumped" not in await self.list_problems()
