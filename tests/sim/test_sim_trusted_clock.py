"""A wrong clock expires no object, upload or retention."""

import asyncio
import base64
import hashlib
import json

import pytest

from node.app.clock.keeper import DOCUMENT
from node.services.object_jobs import lifecycle
from tests.sim.sample_requests import CONSOLE_PORT
from tests.sim.world import simulate

pytestmark = pytest.mark.system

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


@pytest.fixture(autouse=True)
def poll_often(monkeypatch):
    monkeypatch.setattr(lifecycle, "LIFECYCLE_INTERVAL_S", 1.0)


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


def run(scenario, *, created_at_s=0, nodes=1, drives=1, workers=1):
    async def main(world):
        owner = Owner(world)
        owner.set_clocks(created_at_s)
        await world.start()
        await scenario(owner)

    world = simulate(main, seed=1, nodes=nodes, drives=drives, workers=workers, console=True)
    assert world.anomalies == []


@pytest.mark.ci_cases("1-2-2")
@pytest.mark.parametrize(("nodes", "drives", "workers"), [(1, 1, 1), (1, 2, 2), (4, 1, 1)])
def test_a_clock_in_the_future_deletes_nothing_until_it_is_confirmed(nodes, drives, workers):
    async def scenario(owner):
        await owner.write()
        owner.set_clocks(10 * DAY)
        await owner.check_kept()
        for _ in range(2):
            await owner.reboot(10 * YEAR)
            await owner.check_kept()
        assert await owner.confirm(time_s=1.7e9) == 400
        assert "ClockJumped" in await owner.list_problems()
        assert await owner.confirm(nodes) == await owner.confirm() == 200
        await owner.reboot(10 * YEAR)
        await owner.check_expired()

    run(scenario, nodes=nodes, drives=drives, workers=workers)


def test_writes_under_a_clock_in_the_past_get_their_whole_time():
    async def scenario(owner):
        await owner.reboot(-10 * YEAR)  # after two weeks off
        await owner.write()
        assert "ClockJumped" in await owner.list_problems() and await owner.confirm() == 400
        await owner.reboot(14 * DAY)
        await owner.check_kept()
        await owner.reboot(20.5 * DAY)
        await owner.check_expired()

    run(scenario)


@pytest.mark.parametrize(("error_s", "keep_ages"), [(-50 * YEAR, False), (-100 * DAY, True)])
def test_a_store_that_was_created_in_the_past(error_s, keep_ages):
    async def scenario(owner):
        await owner.write()
        await owner.reboot(0)
        assert await owner.confirm(keep_ages=keep_ages) == 200
        await owner.check_kept()
        await owner.reboot(14 * DAY)
        await owner.check_expired()

    run(scenario, created_at_s=error_s)


@pytest.mark.ci_cases("missing")
@pytest.mark.parametrize("fault", ["missing", "damaged"])
def test_a_start_without_a_stored_time(fault):
    async def scenario(owner):
        await owner.write()
        world = owner.world
        documents = world.engine(1).data_path.documents
        options = {"expected": None, "deadline": world.now + 9}
        if fault == "missing":  # as after 0.3.0
            await world.on(1, documents.delete(DOCUMENT, **options))
        else:
            await world.on(1, documents.write(DOCUMENT, b"{", **options))
        for _ in range(2):
            await owner.reboot(10 * YEAR)
            await owner.check_kept()
        await owner.reboot(14 * DAY)
        await owner.check_expired()

    run(scenario)


def test_the_other_nodes_outvote_a_leader_with_a_wrong_clock():
    async def scenario(owner):
        await owner.reboot(-10 * DAY, 1)
        await owner.write()
        await owner.reboot(10 * DAY, 1)
        await owner.check_kept()
        assert await owner.list_problems() & {"ClockSkew", "ClockJumped"} == {"ClockSkew"}
        assert await owner.confirm() == 400

    run(scenario, nodes=3)


def test_a_jump_can_be_confirmed_on_a_full_drive():
    async def scenario(owner):
        await owner.write()
        disk = owner.world.drive(1, 1).disk
        disk.used_bytes = disk.size_bytes - (300 << 20)  # within the reserve
        owner.set_clocks(YEAR)
        await asyncio.sleep(10)  # virtual time, for the drive's next check
        await owner.send("PUT", "/data/more", "x" * 500_000, status=507)
        await owner.check_kept()
        assert await owner.confirm() == 200
        await owner.check_expired()

    run(scenario)
