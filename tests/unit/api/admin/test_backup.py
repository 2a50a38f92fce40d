"""No policy grants the routes of a backup."""

from tests.fakes.console_server import Console
from tests.unit.api.console.users import allow, user


async def test_an_administrator_is_denied() -> None:
    boss = await user(Console(), "boss", allow("*"))
    body = {"target": "old", "bucket": "photos", "objects_only": True}
    for path in (
        "backup/identities",
        "backup/buckets",
        "backup/restore",
        "migrations",
        "migrations/plan",
    ):
        answer = await boss.post(f"/admin/v1/{path}", json=body)
        assert answer.status_code == 403 and "only root" in answer.text
