"""Templates show hidden characters as escapes. tests/browser/test_hidden_characters.py has the scripts' part."""

from __future__ import annotations

import html
import json
import re

from tests.fakes.console_server import Console

NAME, SHOWN = "invoice\u202efdp.exe", r"invoice\u202efdp.exe"


async def test_an_error_page_escapes_the_name_that_it_quotes() -> None:
    client = await Console().logged_in()
    page = (await client.get(f"/users/{NAME}")).text
    assert SHOWN in page and NAME not in page


async def test_the_policy_editor_escapes_without_changing_the_policy() -> None:
    client = await Console().logged_in()
    resource = f"arn:aws:s3:::inbox/{NAME}\U000e0041"
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": resource}
    document = {"Version": "2012-10-17", "Statement": [statement]}
    await client.post("/admin/v1/policies", json={"name": "hidden", "document": document})
    page = (await client.get("/policies/edit?name=hidden")).text
    (text,) = re.findall(r"<textarea[^>]*>([^<]*)</textarea>", page)
    assert text.isascii() and json.loads(html.unescape(text)) == document
