"""The console serves the whole manual, and the links of released versions still lead somewhere."""

import re

from tests import ROOT
from tests.fakes.console_server import Console
from tests.unit.api.console.users import user
from tests.unit.project import documents

RELEASED = (ROOT / "tests/golden/manual_links.txt").read_text().splitlines()
LINK = re.compile(r'href="(/manual/[^"]*)"')


async def test_every_page_is_reachable_and_current_and_released_links_work():
    client, pages = await Console().logged_in(), {}

    async def follow(links):
        while links:
            path, _, anchor = links.pop().partition("#")
            if path not in pages:
                response = await client.get(path)
                assert response.status_code == 200, path
                pages[path] = response.text
                links += LINK.findall(response.text)
            assert not anchor or f'id="{anchor}"' in pages[path], f"{path}#{anchor}"

    await follow(["/manual/"])
    for file in ROOT.glob("docs/*/*.md"):
        assert f"/manual/{file.parent.name}/{file.stem}" in pages
    for template in ROOT.glob("node/api/console/templates/*.html"):
        await follow(LINK.findall(template.read_text()))
    await follow([link for link in RELEASED if link.startswith("/manual/")])
    assert "<title>Replacing MinIO" in pages["/manual/REPLACING_MINIO"]


async def test_a_user_without_permissions_reads_the_manual_with_its_pictures():
    console = Console()
    client = await user(console, "ann")
    assert 'href="/manual/"' in (await client.get("/buckets")).text
    for file in ROOT.glob("docs/**/*.md"):
        if names := re.findall(r"!\[[^]]*\]\([./]*(images/[^)]+)\)", file.read_text()):
            page = await client.get(f"/manual/{file.relative_to(ROOT / 'docs').with_suffix('')}")
            for name in names:
                assert f'<img src="/manual/{name}"' in page.text
                picture = await client.get(f"/manual/{name}")
                assert picture.content == (ROOT / "docs" / name).read_bytes()
    drawing = await client.get("/manual/images/architecture.svg")
    assert drawing.headers["content-type"] == "image/svg+xml"
    for path in ("/manual/", "/manual/images/architecture.svg"):
        assert (await console.client().get(path)).status_code == 303


async def test_other_paths_are_not_found():
    client = await Console().logged_in()
    for path in ("start", "start/none", "..%2FREADME", "images/none.png", "images/..%2FREADME.md"):
        assert (await client.get(f"/manual/{path}")).status_code == 404, path


def test_runbook_links_of_released_alerts_work():
    links = [link.split("#") for link in RELEASED if link.startswith("docs/")]
    assert links
    for name, anchor in links:
        assert anchor in documents.heading_anchors(documents.read_document(name)), anchor
