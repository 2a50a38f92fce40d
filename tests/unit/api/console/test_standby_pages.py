"""Only root controls the link, and the console shows it."""

from __future__ import annotations

import pytest

from node.api.admin import models
from node.base.model.standby import Role
from tests.fakes.console_server import Console
from tests.fakes.standby_status import PEER_URL, make_status
from tests.unit.api.console.users import allow, user

TOKEN = "the-token"
FOR_ROOT = (
    ("POST", "invite"), ("POST", "follow"), ("POST", "promote"), ("POST", "promote/plan"),
    ("PUT", "address"), ("DELETE", ""), ("GET", "unsent"), ("DELETE", "unsent"),
)  # fmt: skip


async def test_no_policy_grants_control_of_the_link_and_the_token_is_not_logged() -> None:
    console = Console()
    root, admin = await console.logged_in(), await user(console, "ann", allow("*"))
    body = {"token": TOKEN, "urls": [PEER_URL]}
    for method, name in FOR_ROOT:
        path = f"/admin/v1/standby/{name}".rstrip("/")
        assert (await admin.request(method, path, json=body)).status_code == 403
        assert (await root.request(method, path, json=body)).is_success
    assert (await root.post("/admin/v1/standby/follow", json={"token": TOKEN, "urls": 1})).is_error
    assert console.logged and TOKEN not in str(console.logged)


@pytest.mark.parametrize("role", [Role.PRIMARY, Role.STANDBY])
async def test_only_a_standby_has_the_banner_and_only_after_the_login(role: Role) -> None:
    console = Console()
    console.view.link = make_status(role)
    root = await console.logged_in()
    for path in ("/buckets", "/cluster", "/users", "/cluster/standby"):
        assert ('id="standby-note"' in (await root.get(path)).text) == (role is Role.STANDBY)
    assert PEER_URL not in (await console.client().get("/login")).text


async def test_only_root_sees_the_names_of_unsent_writes() -> None:
    console = Console()
    console.view.link = make_status(own_unsent=1)
    console.view.unsent = [models.UnsentWrite(kind="kept", bucket="photos", key="private")]
    root, admin = await console.logged_in(), await user(console, "ann", allow("*"))
    pages = [(await each.get("/cluster/standby")).text for each in (root, admin)]
    assert [("1 write" in page, "photos/private" in page) for page in pages] == [
        (True, True),
        (True, False),
    ]


@pytest.mark.parametrize(
    ("change", "gap"),
    [({}, ""), ({"complete_until_s": 0.0}, "no_rule"), ({"is_stopped": True}, "no_rule")],
)
async def test_a_complete_standby_counts_as_a_copy_elsewhere(
    change: dict[str, object], gap: str
) -> None:
    console = Console()
    root = await console.logged_in()
    await root.post("/api/buckets", json={"name": "photos"})
    console.view.link = make_status(Role.PRIMARY, **change)
    assert (await root.get("/admin/v1/replication")).json()["buckets"][0]["gap"] == gap
    for path in ("/buckets", "/buckets/photos/summary"):
        assert ("no complete copy" in (await root.get(path)).text) == bool(gap)


async def test_an_address_must_be_an_s3_endpoint() -> None:
    console = Console()
    root = await console.logged_in()
    for urls in (
        [],
        ["host:9000"],
        ["ftp://a"],
        ["http://a/b"],
        ["http://k:s@a"],
        ["http://a:x"],
        ["http://"],
    ):
        assert (await root.put("/admin/v1/standby/address", json={"urls": urls})).status_code == 400
    assert (
        await root.put("/admin/v1/standby/address", json={"urls": ["https://[::1]:9/"]})
    ).is_success
    assert console.view.asked == [("address", ("https://[::1]:9",))]
