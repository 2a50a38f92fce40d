"""The Layout page grows a single drive into a mirror."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser.conftest import Visit, check_access
from tests.cluster.dev_cluster import DevCluster, wait_for_console


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    with DevCluster(
        nodes=1, drives=1, HOLDFAST_AUDIT=str(tmp_path_factory.mktemp("audit") / "log")
    ) as cluster:
        wait_for_console(cluster.members[0].console)
        yield cluster


def show_plan(page: Page, button: str, text: str = "") -> Locator:
    page.get_by_role("button", name=button).click()
    if text:
        page.get_by_role("textbox").fill(text)
    page.get_by_role("button", name="Show plan").click()
    return page.get_by_role("dialog", name="Apply this plan?")


def apply(plan: Locator) -> None:
    plan.get_by_role("button", name="Apply").click()
    expect(plan).to_have_count(0)


def test_layout_is_changed_on_a_phone(visit: Visit, world: DevCluster) -> None:
    page = visit("/layout", width=360)
    show_plan(page, "Set erasure code", "1+1")
    expect(page.get_by_role("alert")).to_contain_text("needs 2 usable drives")
    page.keyboard.press("Escape")
    second, third = world.dir / ("<b>" + "long" * 20), world.dir / "third"
    second.mkdir()
    third.mkdir()
    plan = show_plan(page, "Add drive", str(second))
    expect(plan).to_contain_text(f"{second} as a spare")
    assert not any(second.iterdir())
    apply(plan)
    expect(page.locator(".bay").filter(has_text=second.name)).to_contain_text("spare")
    plan = show_plan(page, "Set erasure code", "1+1")
    expect(plan).to_contain_text("1+1 (before: 1+0)")
    check_access(page)
    world.command("jobs", "pause", "rebalance")
    apply(plan)
    expect(page.get_by_role("progressbar")).to_be_visible()
    check_access(page)
    page.get_by_role("button", name="Cancel change").click()
    expect(plan).to_contain_text("1+0 (before: 1+1)")
    page.keyboard.press("Escape")
    world.command("jobs", "resume", "rebalance")
    first = page.locator(".bay").filter(has_text="disk1")
    expect(first).to_contain_text("50.0%")
    expect(show_plan(page, "Add drive", str(third))).to_contain_text("1+1 on 3 drives")
    apply(plan)
    expect(show_plan(page, "Set erasure code", "1+0").get_by_role("checkbox")).to_be_visible()
    page.keyboard.press("Escape")
    apply(show_plan(page, "disk1"))
    expect(first).to_have_count(0, timeout=120_000)

    page.get_by_role("button", name="Invite node").click()
    page.get_by_role("textbox").fill(world.name(1))
    page.get_by_role("button", name="Create invitation").click()
    assert "--join" in page.get_by_role("textbox", name="Command").input_value()

    lines = Path(world.settings["HOLDFAST_AUDIT"]).read_text().splitlines()
    changes = [json.loads(line)["on"] for line in lines if "admin:SetLayout" in line]
    assert [each["code"] for each in changes if each["dry_run"] == "false"] == ["1+1"]
