"""Tests the pages of `GET /admin/v1/keys`, and what they show to a caller with few permissions."""

from __future__ import annotations

from typing import Any

import pytest

from node.base import limits
from tests.fakes.console_server import Console
from tests.unit.api.console.users import allow, user


async def test_the_pages_have_every_key_once(monkeypatch: pytest.MonkeyPatch) -> None:
    console = Console()
    root = await console.logged_in()
    await root.post("/api/buckets", json={"name": "photos"})
    for name in "abc":  # a whole page without keys
        await root.post("/admin/v1/users", json={"name": name})
    made = [(await root.post("/admin/v1/buckets/photos/keys")).json() for _ in range(5)]
    monkeypatch.setattr(limits, "ADMIN_PAGE", 2)
    keys: list[dict[str, Any]] = []
    after = ""
    while after is not None:
        page = (await root.get("/admin/v1/keys", params={"after": after})).json()
        assert len(page["keys"]) <= 2
        keys, after = keys + page["keys"], page["next_after"]
    assert sorted(key["access_key"] for key in keys) == sorted(key["access_key"] for key in made)
    assert not any(key["secret_key"] in str(keys) for key in made)


async def test_keys_and_their_permissions_are_hidden_unless_they_may_be_listed() -> None:
    console = Console()
    root = await console.logged_in()
    await root.post("/api/buckets", json={"name": "photos"})
    await root.post("/admin/v1/buckets/photos/keys")
    blind = await user(console, "blind", allow("iam:ListUsers"))
    assert (await blind.get("/admin/v1/keys")).json()["keys"] == []
    clerk = await user(console, "clerk", allow("iam:ListUsers"), allow("iam:ListAccessKeys"))
    keys = (await clerk.get("/admin/v1/keys")).json()["keys"]
    assert {(key["bucket"], key["policies"], key["inline_policies"]) for key in keys} == {
        ("", None, None)
    }
