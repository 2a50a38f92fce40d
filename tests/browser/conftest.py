"""One cluster and one browser for all tests of the console as people use it.

`console` is an administrator's page; `visit` opens more, as another user, on a narrow screen, in the dark. Tests leave
the cluster as they found it, but for buckets and users with names of their own. Both end with this folder's tests:
others want the processor, and a thread without the browser's event loop.
"""

from __future__ import annotations

import json
import shutil
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.cluster.dev_cluster import DevCluster
from tests.servers.process import aws_client

PATIENCE_MS = 30_000  # two cores run the cluster, the browser and other tests
RULES = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"]
OPTIONS = ["--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]

Visit = Callable[..., Page]
START_S = 300  # of a test with the start of the cluster, where much else runs


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.parent == Path(__file__).parent:
            item.add_marker(pytest.mark.timeout(START_S))


@pytest.fixture(scope="package")
def world() -> Iterator[DevCluster]:
    """Four nodes with a drive each; people ask the first one."""
    # Settings forms need a webhook and a replication target to name. Their port is held, and accepts nothing.
    closed = socket.socket()
    closed.bind(("127.0.0.1", 0))
    address = f"127.0.0.1:{closed.getsockname()[1]}"
    found = DevCluster(
        nodes=4,
        drives=1,
        HOLDFAST_WEBSITE_DOMAIN="sites.test",
        HOLDFAST_WEBHOOKS=f"audit=http://{address}/events",
        HOLDFAST_REPLICATION_TARGETS=f"backup=http://backup-key:backup-secret@{address}",
    )
    try:
        found.up()
        found.until(lambda: answers(found.members[0].console), "the console")
        yield found
    finally:
        found.down()
        closed.close()


def answers(console: str) -> bool:
    """It loads its pages when somebody first asks for one."""
    try:
        with urlopen(f"{console}/login", timeout=60) as answer:
            return bool(answer.status == 200)
    except OSError:
        return False


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    program = shutil.which("chromium")
    if program is None:
        pytest.skip("chromium is not there: make test-setup gets it on Debian")
    with sync_playwright() as playwright:
        found = playwright.chromium.launch(executable_path=program, args=OPTIONS)
        expect.set_options(timeout=PATIENCE_MS)
        yield found
        found.close()


@pytest.fixture
def visit(world: DevCluster, browser: Browser) -> Iterator[Visit]:
    """visit("/buckets", user=(access key, secret), width=360, dark=True, node=2): a page of its own session."""
    pages: list[Page] = []
    problems: list[str] = []

    def open_page(
        path: str = "/",
        *,
        user: tuple[str, str] = (world.credentials.user, world.credentials.password),
        width: int = 1280,
        dark: bool = False,
        node: int = 1,
    ) -> Page:
        context = browser.new_context(
            base_url=world.members[node - 1].console,
            viewport={"width": width, "height": 800},
            color_scheme="dark" if dark else "light",
            accept_downloads=True,
        )
        context.set_default_timeout(PATIENCE_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: problems.append(str(error)))
        page.goto(path)
        page.get_by_label("Access key").fill(user[0])
        page.get_by_label("Secret key").fill(user[1])
        page.get_by_role("button", name="Log in", exact=True).click()
        page.locator("#menu").wait_for(state="attached")
        pages.append(page)
        return page

    yield open_page
    for page in pages:
        page.context.close()
    assert problems == []


@pytest.fixture
def console(visit: Visit) -> Page:
    return visit()


@pytest.fixture
def s3(world: DevCluster) -> Any:
    """boto3, to prepare what a test needs, and to see what came of it."""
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


@contextmanager
def dark(world: DevCluster, node: int) -> Iterator[None]:
    """A node without power, until this ends."""
    world.kill(node)
    try:
        yield
    finally:
        world.start(node)
        world.wait_ready(node)
        world.wait_redundant()


def check_access(page: Page) -> None:
    """WCAG 2.2 AA as far as axe can tell, and nothing out of reach at the page's width."""
    found = Axe().run(page, options={"runOnly": RULES}).response["violations"]
    told = [(each["id"], [node["html"][:200] for node in each["nodes"][:5]]) for each in found]
    assert told == [], page.url
    beyond = page.evaluate("document.documentElement.scrollWidth - innerWidth")
    assert beyond <= 0, f"{page.url} is {beyond} px too wide"
