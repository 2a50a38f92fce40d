"""Templates show hidden characters as escapes. tests/browser/test_hidden_characters.py has the scripts' part."""

from __future__ import annotations

import html
import json
import re

from tests.fakes.console_server import Console

NAME, SHOWN = "invoice\u202efdp.exe", r"invoice\u202efdp.exe"


async def test_a_page_escapes_the_names_that_it_prints() -> None:
    client = await Console().logged_in()
    await client.post("/admin/v1/users", json={"name": "ann"})
    await client.post("/admin/v1/users/ann/keys", json={"name": NAME})
    page = (await client.get("/users/ann")).text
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
