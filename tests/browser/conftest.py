"""Fixtures for testing the console in a browser.

`console` is the login page with the root's session; `visit` opens more pages. The tests share one node, so each uses
bucket and user names of its own. The node and the browser stop after this folder's tests, because Playwright's event
loop occupies the thread that other tests need for theirs.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.cluster.dev_cluster import DevCluster, wait_for_console
from tests.servers import chromium
from tests.servers.process import aws_client

TIMEOUT_MS = 30_000  # the cluster, the browser and other tests share two cores
TEST_TIMEOUT_S = 300  # includes the start of the cluster
RULES = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"]

_LOG_IN = """async (keys) => {
  const headers = { "Content-Type": "application/json" };
  const answer = await fetch("/api/login", { method: "POST", headers, body: JSON.stringify(keys) });
  if (!answer.ok) throw new Error(await answer.text());
  (await import("/static/session.js")).adoptSession((await answer.json()).csrf);
}"""

Visit = Callable[..., Page]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.parent == Path(__file__).parent:
            item.add_marker(pytest.mark.timeout(TEST_TIMEOUT_S))


@pytest.fixture(scope="package")
def world() -> Iterator[DevCluster]:
    """One node with two drives. test_cluster.py overrides it with four nodes."""
    # The settings forms need a webhook, a broker and a replication target. Their port refuses connections.
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        with DevCluster(
            nodes=1,
            drives=2,
            HOLDFAST_WEBSITE_DOMAIN="sites.test",
            HOLDFAST_WEBHOOKS=f"audit=http://{address}/events",
            HOLDFAST_EVENT_BROKERS=f"audit=redis://{address}?key=events",
            HOLDFAST_REPLICATION_TARGETS=f"backup=http://backup-key:backup-secret@{address}",
        ) as cluster:
            wait_for_console(cluster.members[0].console)
            yield cluster


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    program = chromium.find_chromium()
    with sync_playwright() as playwright:
        found = playwright.chromium.launch(executable_path=program, args=chromium.OPTIONS)
        expect.set_options(timeout=TIMEOUT_MS)
        yield found
        found.close()


@pytest.fixture
def visit(world: DevCluster, browser: Browser) -> Iterator[Visit]:
    """Returns a function that logs in at a path, in a new browser context. Script errors fail the test.

    Without a path it logs in through the API, which saves loading the first page.
    """
    pages: list[Page] = []
    problems: list[str] = []

    def open_page(
        path: str | None = "/",
        *,
        user: tuple[str, str] = (world.credentials.user, world.credentials.password),
        width: int = 1280,
        dark_mode: bool = False,
    ) -> Page:
        context = browser.new_context(
            base_url=world.members[0].console,
            viewport={"width": width, "height": 800},
            color_scheme="dark" if dark_mode else "light",
            accept_downloads=True,
        )
        context.set_default_timeout(TIMEOUT_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: problems.append(str(error)))
        pages.append(page)
        if path is None:
            keys = {"access_key": user[0], "secret_key": user[1]}
            page.goto("/login")  # a session counts only if the console's origin starts it
            page.evaluate(_LOG_IN, keys)
            return page
        page.goto(path)
        page.get_by_label("Access key").fill(user[0])
        page.get_by_label("Secret key").fill(user[1])
        page.get_by_role("button", name="Log in", exact=True).click()
        page.locator("#menu").wait_for(state="attached")
        return page

    yield open_page
    for page in pages:
        page.context.close()
    assert problems == []


@pytest.fixture
def console(visit: Visit) -> Page:
    return visit(None)


@pytest.fixture
def s3(world: DevCluster) -> Any:
    return world.client()


@pytest.fixture
def iam(world: DevCluster) -> Any:
    return aws_client("iam", world.s3_url(1), (world.credentials.user, world.credentials.password))


def policy(*statements: dict[str, Any]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def allow(action: str | list[str], resource: str | list[str], **more: Any) -> dict[str, Any]:
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}


def new_user(iam: Any, name: str, *statements: dict[str, Any]) -> tuple[str, str]:
    """Creates a user with an inline policy and returns their access key and secret."""
    iam.create_user(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy(*statements))
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


def new_bucket(s3: Any, name: str, versioning: str = "") -> str:
    s3.create_bucket(Bucket=name)
    if versioning:
        set_versioning(s3, name, versioning)
    return name


def set_versioning(s3: Any, bucket: str, status: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def check_access(page: Page) -> None:
    """Checks WCAG 2.2 AA with axe, and that the page is no wider than the window."""
    # A dialog that is still fading in has too little contrast.
    page.evaluate(
        "Promise.allSettled([...document.querySelectorAll('dialog')]"
        ".flatMap((each) => each.getAnimations()).map((each) => each.finished)).then(() => {})"
    )
    found = (
        Axe()
        .run(page, options={"runOnly": RULES, "resultTypes": ["violations"]})
        .response["violations"]
    )
    violations = [
        (each["id"], [node["html"][:200] for node in each["nodes"][:5]]) for each in found
    ]
    assert violations == [], page.url
    overflow = page.evaluate("document.documentElement.scrollWidth - innerWidth")
    assert overflow <= 0, f"{page.url} is {overflow} px too wide"
