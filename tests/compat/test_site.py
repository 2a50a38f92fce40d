"""The manual builds into a self-contained site that shows what its Markdown shows."""

import re
import subprocess
from collections import Counter

import pytest
from markdown_it import MarkdownIt

from scripts.docs.build_site import TOP_LEVEL_FILES, build_site
from tests import ROOT
from tests.unit.project.documents import DOCUMENTS

pytestmark = pytest.mark.timeout(600)  # the first build installs the generator


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("manual") / "site"
    build_site(ROOT, folder)
    return folder


def count_blocks(html):
    return Counter(re.findall(r"<(h\d|ol|li|td|pre|img)\b", html))


def test_every_page_has_the_blocks_that_commonmark_gives_it(site):
    """The site's Markdown needs a blank line before a list, and four spaces of indent within one."""
    commonmark, different = MarkdownIt().enable("table"), {}
    for path in DOCUMENTS:
        name = str(path.relative_to(ROOT).with_suffix(".html")).replace("README", "index")
        article = re.search(r"<article.*</article>", (site / name).read_text(), re.S)[0]
        found, wanted = count_blocks(article), count_blocks(commonmark.render(path.read_text()))
        if found != wanted:
            different[name] = f"extra {found - wanted}, missing {wanted - found}"
    assert not different, str(different)


def test_pages_load_only_files_of_the_site(site):
    for page in site.glob("docs/**/*.html"):
        urls = re.findall(r'<(?:script|link|img)\b[^>]*\b(?:src|href)="([^"]+)"', page.read_text())
        assert urls and all((page.parent / url).exists() for url in urls), (page, urls)


def test_linked_files_are_part_of_the_site(site):
    """The generator checks only links to pages."""
    for page in site.glob("**/*.html"):
        for url in set(re.findall(r'<a href="([^/#":][^#":]*)[#"]', page.read_text())):
            assert (page.parent / url).exists(), (page, url)


@pytest.mark.parametrize("link", ["missing.md", "OPERATIONS.md#missing"])
def test_a_broken_link_fails_the_build(tmp_path, capfd, link):
    (tmp_path / "docs").mkdir()
    for name in (*TOP_LEVEL_FILES, "docs/README.md", "docs/OPERATIONS.md"):
        (tmp_path / name).write_text("# Title\n")
    (tmp_path / "README.md").write_text(f"# Title\n\n[broken](docs/{link})\n")
    with pytest.raises(subprocess.CalledProcessError):
        build_site(tmp_path, tmp_path / "site")
    assert "does not exist" in "".join(capfd.readouterr())
