"""No link to the console leads a browser on to another site."""

import html
import re
from urllib.parse import quote, urljoin

from tests.fakes.console_server import HOST, Console

HOME = f"http://{HOST}/"
OFF_SITE = ["https://example.org", "javascript:alert(1)", "\t//example.org"]
OFF_SITE += [f"/{gap}{slash}example.org" for gap in ("", "\t", "\n", "\r\n") for slash in "/\\"]


def resolve_as_browser(address):
    return urljoin(HOME, re.sub("[\t\r\n]", "", address).replace("\\", "/"))


async def test_the_login_continues_only_to_local_paths():
    client, local = Console().client(), "/buckets/photos?prefix=a b/é\\&open=//x"
    for wanted in (*OFF_SITE, local):
        page = await client.get("/login", params={"next": wanted})
        then = html.unescape(re.search('data-then="([^"]*)"', page.text)[1])
        assert then == (local if wanted == local else "/")


async def test_other_redirects_stay_on_the_host():
    console = Console()
    for client in (console.client(), await console.logged_in()):
        for text in map(quote, OFF_SITE):
            for path in (f"buckets?name={text}", f"buckets/?name={text}"):
                response = await client.get(HOME + path)
                assert resolve_as_browser(response.headers["location"]).startswith(HOME)
            assert (await client.get(f"{HOME}{text}/")).status_code == 404
