"""Creates and inspects the users of a console under test."""

from __future__ import annotations

import json
from typing import Any

import httpx

from iam import policies
from iam.model import Directory
from tests.fakes.console_server import Console
from tests.unit.services.identity.identity_cluster import change


async def directory_of(console: Console) -> Directory:
    return await console.identities.identity().get_directory(deadline=console.identities.by(5))


async def user(console: Console, name: str, *statements: dict[str, Any]) -> httpx.AsyncClient:
    """Returns a logged-in client of a new user whose policy has these statements."""
    key = await console.identities.new_key(name)
    if statements:
        identity, deadline = console.identities.identity(), console.identities.by(5)
        text = json.dumps({"Version": "2012-10-17", "Statement": statements})
        await change(identity, policies.put_policy, f"for-{name}", text, deadline=deadline)
        await change(identity, policies.attach, f"for-{name}", user=name, deadline=deadline)
    return await console.logged_in(*key)


def allow(action: str | list[str], resource: str = "*", **more: Any) -> dict[str, Any]:
    return {"Effect": "Allow", "Action": action, "Resource": resource, **more}
