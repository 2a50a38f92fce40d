"""The generated pages of the manual are current and complete, and the defaults of the settings are true."""

from dataclasses import replace

import pytest

from node.base.config.declarations import OPTIONS
from node.base.config.settings import InvalidConfig, load_settings
from node.cli.catalog import OLDER_SPELLINGS
from scripts.docs.generate import PAGES
from tests import surface
from tests.unit.project.documents import read_document

REQUIRED = {
    "HOLDFAST_VOLUMES": "node1:9002/data/disk{1...4}",
    "HOLDFAST_ROOT_USER": "admin",
    "HOLDFAST_ROOT_PASSWORD": "long-enough-password",
}


@pytest.mark.parametrize("name", PAGES)
def test_generated_page_is_current(name):
    is_current = read_document(name) == PAGES[name]()  # a diff of long pages takes pytest minutes
    assert is_current, "run `make docs`"


@pytest.mark.parametrize(
    ("section", "page", "form"),
    [
        ("commands", "commands", "# {}\n"),
        ("metrics", "metrics", "| `{}` |"),
        ("admin API", "admin-api", "# `{}`\n"),
    ],
)
def test_every_released_name_has_an_entry(section, page, form):
    text = read_document(f"docs/reference/{page}.md")
    for name in surface.parse_surface(surface.FILE.read_text())[section].keys() - {"holdfast"}:
        if name.removeprefix("holdfast ") in OLDER_SPELLINGS:
            assert f"| `{name}` |" in text, name
        else:
            assert form.format(name.replace("/admin/v1", "")) in text, name


def test_the_required_settings_are_marked():
    with pytest.raises(InvalidConfig) as refused:
        load_settings({}, {})
    marked = {option.env_variable for option in OPTIONS if option.required}
    assert marked == {problem.split()[0] for problem in refused.value.problems}


def test_setting_a_documented_default_changes_nothing():
    unset = replace(load_settings({}, REQUIRED), shown=())
    for option in OPTIONS:
        if option.default and not option.if_unset:
            explicit = load_settings({}, REQUIRED | {option.env_variable: option.default})
            assert replace(explicit, shown=()) == unset, option.name
