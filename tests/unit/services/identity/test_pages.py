"""Pages of identities in the console and the admin API cost the same whatever the number of identities."""

from __future__ import annotations

import html
import re

import pytest

from node.base import limits
from tests.fakes.console_server import Console
from tests.fakes.unthrottled_iam import unthrottled_iam  # noqa: F401
from tests.unit.services.identity.identity_cluster import change
from tests.unit.services.identity.scenarios import add_users, count_leaf_reads

PATHS = (
    "/users",
    "/users/user000001",
    "/groups/all",
    "/policies",
    "/policies/edit",
    "/admin/v1/users?after=user000002",
    "/admin/v1/users/user000001/keys",
    "/admin/v1/policies",
    "/admin/v1/policies/words",
)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CONSOLE_IDENTITY_PAGE", 15)
    monkeypatch.setattr(limits, "ADMIN_PAGE", 15)


async def _add_users(console: Console, numbers: range) -> None:
    await change(
        console.identities.identity(), add_users, numbers, deadline=console.identities.by(9)
    )


async def test_a_page_reads_no_more_with_ten_times_the_users() -> None:
    console = Console()
    client, costs = await console.logged_in(), []
    await client.post("/admin/v1/groups", json={"name": "all"})
    for numbers in (range(100), range(100, 1000)):
        await _add_users(console, numbers)
        costs.append({})
        for path in PATHS:
            with count_leaf_reads() as counts:
                assert (await client.get(path)).status_code == 200, path
            costs[-1][path] = counts["leaves"]
    assert all(costs[1][path] <= costs[0][path] + 5 for path in PATHS), costs


async def test_the_console_reaches_every_user() -> None:
    console = Console()
    client = await console.logged_in()
    await _add_users(console, range(40))
    seen, links = [], ["/users"]
    while links:
        text = (await client.get(html.unescape(links[0]))).text
        seen += re.findall(r'href="/users/(user\d+)"', text)
        links = re.findall(r'href="([^"]+)" rel="next"', text)
    assert seen == [f"user{number:06}" for number in range(40)]
    text = (await client.get("/users", params={"start": "user00003"})).text
    assert re.findall(r'href="/users/(user\d+)"', text) == seen[30:]
    # With more policies than a list holds, the form accepts any name.
    assert (
        '<input name="name" list="choices-policy"' in (await client.get("/users/user000001")).text
    )
