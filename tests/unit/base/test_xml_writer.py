"""The XML writer escapes every string, whichever function it is passed to."""

from __future__ import annotations

from xml.etree import ElementTree

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from node.base.xml_writer import (
    EMPTY,
    element,
    elements,
    encode_document,
    render_rows,
    replace_illegal_characters,
)


@given(st.text().map(replace_illegal_characters))
@example('</a><b c="d">&amp;%s\r\n')
def test_text_never_becomes_markup(text: str) -> None:
    content = (element("a", text), elements(a=text), render_rows("<a>%s</a>", [text]))
    root = ElementTree.fromstring(element("root", *content, attributes={"b": text}).encode())
    assert root.attrib == {"b": text}
    assert [(child.tag, child.text or "", len(child)) for child in root] == [("a", text, 0)] * 3


@given(st.lists(st.text()))
@example(["plain", "\ufffe"])
@example(["plain", "\x7f"])
@example(["plain"] * 8 + ["\ufffe"])
@example(["plain"] * 8 + ["\x7f"])
def test_rows_escape_like_elements(texts: list[str]) -> None:
    assert render_rows("<a>%s</a>", texts) == [element("a", text) for text in texts]


@given(st.text())
def test_a_document_equals_its_root_element(text: str) -> None:
    content = (text, elements(a=text), [elements(b=1)], None)
    root = element("root", *content, attributes={"xmlns": text})
    assert encode_document("root", text, content) == root.encode()


def test_fields_keep_their_order_and_omit_only_none() -> None:
    found = elements(Z=0, Y=False, X=None, W="", V=[elements(U=True)], T=EMPTY)
    assert found.markup == "<Z>0</Z><Y>false</Y><W></W><V><U>true</U></V><T></T>"


@pytest.mark.parametrize("count", [1, 8])
def test_rows_reject_columns_of_different_lengths(count: int) -> None:
    with pytest.raises(ValueError, match="zip"):
        render_rows("<a>%s%s</a>", ["1"] * count, ["2"] * (count + 1))
