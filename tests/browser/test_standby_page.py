"""The console of a real standby says that it is read-only, and lists what it had not sent as the primary."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import Visit, check_access
from tests.cluster.dev_cluster import DevCluster, wait_for_console
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, until

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def world() -> Iterator[DevCluster]:
    """A node of its own, because it ends as a standby."""
    with DevCluster(nodes=1, drives=1) as cluster:
        wait_for_console(cluster.members[0].console)
        yield cluster


def call(page: Page, path: str) -> dict[str, str]:
    token = {"x-csrf-token": page.locator("meta[name=csrf]").get_attribute("content") or ""}
    return json.loads(page.request.post(path, data={}, headers=token).text())


def test_a_former_primary_shows_the_banner_and_its_unsent_writes(
    world: DevCluster, visit: Visit
) -> None:
    page, s3 = visit("/cluster/standby"), world.client()
    expect(page.get_by_text("This store has no standby.")).to_be_visible()
    s3.create_bucket(Bucket="photos")
    with Servers() as servers:
        other = Holdfast(servers, "other")
        other.command("standby", "follow", call(page, "/admin/v1/standby/invite")["token"])
        other.command("standby", "--wait")
        expect(page.get_by_text(f"the primary of the standby at {other.url}")).to_be_visible()

        other.command("jobs", "pause", "standby")
        until("the pause", lambda: "paused" in other.command("standby"))
        s3.put_object(Bucket="photos", Key="late.jpg", Body=b"late")
        other.command("standby", "promote", "--force", "--yes")
        other.command("jobs", "resume", "standby")
        expect(page.get_by_role("row", name="photos/late.jpg")).to_be_visible()
        for path in ("/buckets", "/buckets/photos", "/users", "/cluster", "/cluster/standby"):
            page.goto(path)
            expect(page.locator("#standby-note")).to_contain_text(other.url)
        check_access(page)
        check_access(visit("/cluster/standby", width=360, dark_mode=True))
