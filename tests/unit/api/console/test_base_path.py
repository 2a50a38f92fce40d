"""The console's base path. tests/browser/test_sub_path.py runs it behind nginx."""

import re

import pytest

from node.api.console.base_path import remove_base_path
from node.base.config.console_url import CONSOLE_SEGMENTS, parse_console_url
from tests.cluster.dev_cluster import ROOT
from tests.fakes.console_server import Console


async def test_every_route_is_recognized_below_a_base() -> None:
    used = {route.path.split("/")[1] for route in Console().app.routes}
    assert used | {"oauth_callback"} == CONSOLE_SEGMENTS | {""}


@pytest.mark.parametrize("base", ["/ui", "/admin", "/minio", "/minio/ui", "/u"])
@pytest.mark.parametrize("path", ["/", "/admin/v1/users", "/minio/health/live", "/users/ui"])
def test_a_proxy_may_keep_or_remove_the_base(base: str, path: str) -> None:
    assert remove_base_path(path, base) == remove_base_path(base + path, base) == path


@pytest.mark.parametrize(
    "url",
    [
        "example.com/ui",
        "http://a/ui?x",
        "http://a/../b",
        "http://a//b",
        'http://a/"',
        "http://a/api",
    ],
)
def test_an_unusable_url_is_refused(url: str) -> None:
    with pytest.raises(ValueError, match="use "):
        parse_console_url(url)


def test_no_template_links_to_the_root_of_the_host() -> None:
    templates = (ROOT / "node/api/console/templates").glob("*.html")
    assert [t.name for t in templates if re.search(r'\b(href|src|action)="/', t.read_text())] == []
