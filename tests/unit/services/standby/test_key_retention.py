"""A standby enforces retention itself, whatever the primary reports."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from node.base.model.object_lock_rules import (
    ObjectLockState,
    RetentionMode,
    lock_state_to_metadata,
)
from node.services.standby.bucket_copier import BucketOutcome
from node.services.standby.key_copier import KeyOutcome
from node.services.standby.key_messages import BucketDiffers
from tests.unit.services.standby.copying_stores import (
    LOCKED,
    VERSIONED,
    Pair,
    plain_keys_and_small_parts,  # noqa: F401
    run,
)

COMPLIANCE, GOVERNANCE = RetentionMode.COMPLIANCE, RetentionMode.GOVERNANCE


async def copy_protected(pair: Pair, mode: RetentionMode | None, *, at_write: bool = False) -> Any:
    """Copies a version that is retained for 1,000 s, or without a mode has a legal hold."""
    fields: dict[str, Any] = {"mode": mode, "until_ns": int((pair.now() + 1000) * 1e9)}
    fields = fields if mode else {"legal_hold": True}
    await pair.primary.make("bucket", LOCKED)
    system = lock_state_to_metadata(ObjectLockState(**fields)) if at_write else {}
    record = await pair.primary.write("bucket", "k", b"kept", system=system)
    if not at_write:
        await pair.primary.protect("bucket", "k", **fields)
    await pair.compare()
    await pair.assert_equal()
    return record


async def destroy(pair: Pair, record: Any) -> None:
    await pair.primary.protect("bucket", "k", record.version_id, mode=None, legal_hold=False)
    await pair.primary.delete("bucket", "k", version=record.version_id)


@pytest.mark.parametrize("at_write", [True, False])
@pytest.mark.parametrize("is_logged", [True, False])
@pytest.mark.parametrize("mode", [COMPLIANCE, GOVERNANCE, None])
def test_only_a_logged_deletion_overrides_governance_or_a_hold(mode, is_logged, at_write) -> None:
    async def scenario(pair: Pair) -> None:
        await destroy(pair, await copy_protected(pair, mode, at_write=at_write))
        await pair.primary.write("bucket", "k", b"new")
        outcome = await pair.sync("bucket", "k", is_logged=is_logged)
        stays = mode is COMPLIANCE or not is_logged
        assert outcome is (KeyOutcome.RETAINED if stays else KeyOutcome.CHANGED)
        assert await pair.standby.contents("bucket") == {"k": [b"new", b"kept"][: 1 + stays]}
        await asyncio.sleep(1001)
        await pair.compare()
        is_held = mode is None and not is_logged
        assert await pair.standby.contents("bucket") == {"k": [b"new", b"kept"][: 1 + is_held]}

    run(scenario)


@pytest.mark.parametrize("attack", ["shorter", "governance", "record"])
def test_compliance_retention_is_never_weakened(attack) -> None:
    async def scenario(pair: Pair) -> None:
        record = await copy_protected(pair, COMPLIANCE, at_write=True)
        before = await pair.standby.get_object_lock_state("bucket", "k", record)
        if attack == "record":
            await pair.primary.change("bucket", "k", system={})
        else:
            fields = {"until_ns": before.until_ns - 1} if attack == "shorter" else {}
            await pair.primary.protect("bucket", "k", **(fields or {"mode": GOVERNANCE}))
        for _ in range(2):
            assert await pair.sync("bucket", "k") is KeyOutcome.RETAINED
            record = await pair.standby.head("bucket", "k")
            assert await pair.standby.get_object_lock_state("bucket", "k", record) == before
        await pair.primary.protect("bucket", "k", mode=COMPLIANCE, until_ns=before.until_ns + 1)
        assert await pair.sync("bucket", "k") is KeyOutcome.CHANGED
        await pair.assert_equal()

    run(scenario)


def test_retained_version_keeps_its_data_if_another_takes_its_id() -> None:
    async def scenario(pair: Pair) -> None:
        record = await copy_protected(pair, COMPLIANCE)
        await destroy(pair, record)
        origin = f"{record.version_id} {record.mtime_ns} exact"
        await pair.primary.write("bucket", "k", b"forged", system={"replica": origin})
        assert await pair.sync("bucket", "k") is KeyOutcome.RETAINED
        assert await pair.standby.contents("bucket") == {"k": [b"kept"]}

    run(scenario)


@pytest.mark.parametrize("fate", ["deleted", "replaced", "stripped"])
def test_bucket_stays_locked_while_it_has_a_retained_version(fate) -> None:
    async def scenario(pair: Pair) -> None:
        await destroy(pair, await copy_protected(pair, COMPLIANCE))
        before = await pair.standby.snapshot()
        if fate == "stripped":
            await pair.primary.configure_bucket("bucket", dict.clear, at_once=True)
        else:
            await pair.primary.delete_bucket("bucket")
        if fate == "replaced":
            await pair.primary.create_bucket("bucket", "mallory")
            await pair.primary.write("bucket", "k", b"new")
            with pytest.raises(BucketDiffers):
                await pair.sync("bucket", "k")
        assert await pair.sync_bucket("bucket") is BucketOutcome.RETAINED
        assert await pair.standby.snapshot() == before
        await asyncio.sleep(1001)
        await pair.compare()
        await pair.assert_equal()

    run(scenario)


def test_versioning_stays_if_nothing_may_be_deleted() -> None:
    async def scenario(pair: Pair) -> None:
        await pair.primary.make("bucket", VERSIONED)
        for data in (b"old", b"new"):
            await pair.primary.write("bucket", "k", data)
        await pair.compare()
        await pair.primary.configure_bucket("bucket", dict.clear, at_once=True)
        assert await pair.sync_bucket("bucket", may_delete=False) is BucketOutcome.RETAINED
        assert await pair.standby.contents("bucket") == {"k": [b"new", b"old"]}

    run(scenario)
