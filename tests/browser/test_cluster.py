"""The console's cluster pages on four nodes, including with a node offline."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import Visit, check_access
from tests.cluster.dev_cluster import DevCluster, wait_for_console

PAGES = (
    "/cluster",
    "/alerts",
    "/load",
    "/logs",
    "/logs?view=requests",
    "/layout",
    "/jobs",
    "/migrations",
    "/locks",
)


@pytest.fixture(scope="module")
def world() -> Iterator[DevCluster]:
    with DevCluster(nodes=4, drives=1) as cluster:
        wait_for_console(cluster.members[0].console)
        yield cluster


@contextmanager
def offline(world: DevCluster, node: int) -> Iterator[None]:
    world.kill(node)
    try:
        yield
    finally:
        world.start(node)
        world.wait_ready(node)
        world.wait_redundant()


@pytest.mark.ci_cases("360-*")
@pytest.mark.parametrize(("width", "pages"), [(360, PAGES), (1280, PAGES[:3])])
def test_pages_are_accessible(visit: Visit, width: int, pages: tuple[str, ...]) -> None:
    page = visit(None, width=width, dark_mode=width == 360)
    for path in pages:
        page.goto(path)
        if path == "/load":
            expect(page.locator("#charts")).to_have_attribute("aria-busy", "false")
        check_access(page)


def test_requests_appear_in_live_log_and_charts(console: Page, s3: Any) -> None:
    console.goto("/logs?view=requests")
    s3.create_bucket(Bucket="seen-at-once")
    row = console.get_by_role("row").filter(has_text="seen-at-once").filter(has_text="CreateBucket")
    expect(row).to_be_visible()
    s3.delete_bucket(Bucket="seen-at-once")
    console.get_by_label("Search").fill("DeleteBucket")
    expect(row).to_be_hidden()
    console.goto("/load")
    expect(console.get_by_role("figure")).to_have_count(4, timeout=30_000)
    expect(console.get_by_role("figure").first).to_contain_text("Requests per second")


def test_pages_load_and_name_an_offline_node(console: Page, world: DevCluster) -> None:
    console.goto("/cluster")
    expect(console.get_by_role("heading", level=1)).to_contain_text("Healthy")
    name = world.members[3].environment["HOLDFAST_NODE"]
    with offline(world, 4):
        node = console.get_by_role("region", name=f"Node {name}")
        expect(node).to_contain_text("offline")
        expect(console.get_by_role("region", name="Health")).to_contain_text(f"{name} is offline")
        for path in PAGES:
            console.goto(path)
            expect(console.get_by_role("heading", level=1)).to_be_visible()
        console.goto("/alerts")
        expect(console.get_by_text("does not include alerts from")).to_contain_text(name)
        console.goto("/load")
        expect(console.get_by_text("No data from")).to_contain_text(f"{name} (offline)")
        console.goto("/logs")
        expect(console.get_by_text("Unreachable:")).to_contain_text(name)
    console.goto("/cluster")
    expect(console.get_by_role("region", name=f"Node {name}")).to_contain_text("ms round trip")


def test_objects_can_be_used_while_a_node_is_offline(
    console: Page, s3: Any, world: DevCluster
) -> None:
    s3.create_bucket(Bucket="degraded")
    s3.put_bucket_versioning(Bucket="degraded", VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket="degraded", Key="a.txt", Body=b"a")
    with offline(world, 4):
        console.goto("/buckets/degraded")
        expect(console.get_by_role("link", name="a.txt", exact=True)).to_be_visible()
        with console.expect_file_chooser() as chooser:
            console.get_by_role("button", name="Upload", exact=True).click()
        chooser.value.set_files({"name": "b.txt", "mimeType": "text/plain", "buffer": b"b"})
        console.get_by_role("link", name="b.txt", exact=True).click()
        expect(console.get_by_label("Preview of b.txt")).to_have_text("b")


def test_a_drive_that_lost_its_catalog_is_rebuilt_by_its_button(
    console: Page, world: DevCluster
) -> None:
    world.stop(3)
    shutil.rmtree(world.drive(3, 1) / "catalog")
    world.start(3)
    console.goto("/cluster")
    node = console.get_by_role(
        "region", name=f"Node {world.members[2].environment['HOLDFAST_NODE']}"
    )
    rebuild = node.get_by_role("button", name="Rebuild")
    expect(rebuild).to_be_visible(timeout=60_000)
    expect(node.get_by_text("holdfast drive rebuild").last).to_be_visible()
    rebuild.click()
    console.get_by_role("dialog").get_by_role("button", name="Rebuild").click()
    expect(rebuild).to_have_count(0, timeout=60_000)
    expect(node.get_by_text("corrupt")).to_have_count(0, timeout=60_000)


def test_repair_is_paused_and_resumed(console: Page) -> None:
    console.goto("/cluster")
    console.get_by_role("button", name="Pause repair").click()
    console.get_by_role("dialog").get_by_role("button", name="Pause repair").click()
    resume = console.get_by_role("button", name="Resume repair")
    expect(resume).to_be_visible()
    resume.click()
    expect(console.get_by_role("button", name="Pause repair")).to_be_visible()


def test_a_job_is_paused_resumed_and_given_a_share(console: Page) -> None:
    console.goto("/jobs")
    row = console.get_by_role("row").filter(has_text="Writes inventory reports")
    row.get_by_role("button", name="Pause inventory").click()
    console.get_by_role("dialog").get_by_role("button", name="Pause").click()
    expect(row).to_contain_text("paused")
    row.get_by_role("button", name="Resume inventory").click()
    expect(row).to_contain_text("idle")
    console.get_by_role("combobox").select_option("inventory")
    console.get_by_label("Share in percent").fill("45")
    console.get_by_role("button", name="Set share").click()
    expect(row).to_contain_text("45 %")
