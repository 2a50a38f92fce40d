"""Planned switches and failovers between two real nodes."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from tests.interop.standby_load import CLIENT, ENCRYPTED, PLAIN, Load, create_buckets
from tests.interop.standby_stores import (
    assert_equal,
    catch_up,
    create_bucket,
    create_user,
    find_error,
    link,
    list_unsent,
    read,
    read_status,
    read_unsent,
    read_versions,
    start_pair,
    start_store,
    wait_for_status,
)
from tests.servers.holdfast import ROOT_SETTINGS, Holdfast
from tests.servers.process import PROGRAM, Servers, until

pytestmark = pytest.mark.full  # in CI: cluster/test_standby_power_off


@pytest.fixture
def servers() -> Iterator[Servers]:
    with Servers() as started:
        yield started


def test_planned_switches_under_load_lose_no_write(servers):
    stores = [start_store(servers, HOLDFAST_WORKERS=2), Holdfast(servers, drives=4)]
    keys, load = create_user(stores[0], "app"), Load(0.01)
    create_buckets(stores[0].s3)
    link(*stores)
    for _ in range(3):
        with load.running(*(store.client("s3", keys, **CLIENT) for store in stores)):
            load.wait_for_writes(30)
            assert "Planned switch" in stores[1].command("standby", "promote", "--yes")
            load.wait_for_writes(30)
        stores.reverse()
        assert [read_status(store)["role"] for store in stores] == ["primary", "standby"]
        load.check(stores[0].s3)
        catch_up(stores[1])
        assert list_unsent(stores[1]) == {}
        assert_equal(*stores)


def test_primary_resumes_if_the_standby_dies_during_a_switch(servers):
    primary, standby = start_pair(servers)
    load = Load()
    create_buckets(primary.s3)
    with load.running(primary.client(**CLIENT)):
        catch_up(standby)
        command = [PROGRAM, "standby", "promote", "--yes"]
        promotion = servers.start(
            "promote", command, HOLDFAST_ENDPOINT=standby.url, **ROOT_SETTINGS
        )
        until("the primary pauses", lambda: read_status(primary)["role"] == "paused", step_s=0.02)
        standby.process.send_signal(signal.SIGKILL)
        assert promotion.wait(60) == 1
        wait_for_status(primary, role="primary")
        load.wait_for_writes(20)
        standby.start()
        catch_up(standby)
        assert read_status(standby)["role"] == "standby"
        assert "Planned switch" in standby.command("standby", "promote", "--yes")
    load.check(standby.s3)
    catch_up(primary)
    assert_equal(standby, primary)


def test_what_both_sides_made_after_a_failover_stays_readable(servers):
    """Both make a master key, a version of the default key, a bucket and a user, with the same names."""
    first, second = start_pair(servers)
    create_buckets(first.s3)
    first.s3.put_object(Bucket=ENCRYPTED, Key="shared", Body=b"shared")
    catch_up(second)

    def diverge(store: Holdfast, name: str) -> tuple[str, str]:
        store.command("encryption", "create", "invoices")
        store.command("encryption", "rotate", "holdfast")
        kms = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "invoices"}
        create_bucket(store.s3, "made-twice")
        for key in (name, "both"):
            for bucket, params in ((PLAIN, kms), (ENCRYPTED, {}), ("made-twice", {})):
                store.s3.put_object(Bucket=bucket, Key=key, Body=name.encode(), **params)
        return create_user(store, "app")

    second.stop()
    lost_keys = diverge(first, "first")
    first.stop()
    second.start()
    assert "Failover" in second.command("standby", "promote", "--yes")
    keys = diverge(second, "second")
    first.start()
    wait_for_status(first, role="standby")
    catch_up(first)

    for is_failed_back in (False, True):
        if is_failed_back:
            assert "Planned switch" in first.command("standby", "promote", "--yes")
            catch_up(second)
            assert_equal(first, second)
        unsent = list_unsent(first)
        assert any("app" in key and kinds == {"identity"} for (_, key), kinds in unsent.items())
        assert find_error(first.client("s3", lost_keys).list_buckets) == "InvalidAccessKeyId"
        for bucket in (PLAIN, ENCRYPTED, "made-twice"):
            assert (bucket, "both") in unsent and (is_failed_back or (bucket, "first") in unsent)
            assert read_unsent(first.s3, bucket, "first") == [b"first"]
            assert read_unsent(first.s3, bucket, "both") == [b"second", b"first"]
            assert read(first.client("s3", keys), bucket, "second") == b"second"
        assert read(first.s3, ENCRYPTED, "shared") == b"shared"


def test_standby_keeps_a_retained_version_that_the_new_primary_lacks(servers):
    first, second = start_pair(servers)
    at = {"Bucket": create_bucket(first.s3, "locked", ObjectLockEnabledForBucket=True), "Key": "k"}
    catch_up(second)
    second.stop()
    until_date = datetime.now(UTC) + timedelta(days=1)
    first.s3.put_object(
        **at, Body=b"kept", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until_date
    )
    first.stop()
    second.start()
    second.command("standby", "promote", "--yes")
    second.s3.delete_bucket(Bucket="locked")
    first.start()
    wait_for_status(first, role="standby")
    catch_up(first)
    first.command("standby", "unsent", "--discard", "--yes", code=None)
    first.command("standby", "verify", "--timeout", 120)
    assert read_versions(first.s3, "locked", "k") == [b"kept"]


def test_lifecycle_rules_run_only_at_the_primary(servers):
    """The standby's days are short, so it would be the first to expire an object."""
    primary, standby = start_store(servers), start_store(servers, HOLDFAST_LIFECYCLE_DAY_S=1)
    clock = start_store(servers, HOLDFAST_LIFECYCLE_DAY_S=1)
    link(primary, standby)

    def put_expiring(store: Holdfast, days: int) -> None:
        rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": days}}
        at = {"Bucket": create_bucket(store.s3, "expiring")}
        store.s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration={"Rules": [rule]})
        store.s3.put_object(**at, Key="k", Body=b"data")

    def is_listed(store: Holdfast) -> bool:
        return bool(store.s3.list_objects_v2(Bucket="expiring")["KeyCount"])

    put_expiring(primary, 1)
    catch_up(standby)
    put_expiring(clock, 5)
    until("a store without a link has expired a younger object", lambda: not is_listed(clock))
    assert is_listed(standby)
    standby.command("standby", "promote", "--yes")
    until("the new primary expires it", lambda: not is_listed(standby))
    catch_up(primary)
    assert not is_listed(primary)


def test_failover_ends_a_migration_and_a_new_one_completes_it(servers):
    source = Holdfast(servers, "source")
    source.s3.create_bucket(Bucket="moving")
    source.s3.put_object(Bucket="moving", Key="old", Body=b"old")
    old, new = (
        start_store(servers, HOLDFAST_REPLICATION_TARGETS=f"source={source.target}")
        for _ in range(2)
    )
    link(old, new)
    old.command("migrate", "start", "source", "moving", "--paused")
    catch_up(new)
    assert "still migrating moving" in new.command("standby", "promote", "--yes", code=1)
    old.stop()
    new.command("standby", "promote", "--yes")
    old.start()
    wait_for_status(old, role="standby")
    catch_up(old)
    assert list_unsent(old) == {("moving", ""): {"undone"}}
    old.command("standby", "promote", "--yes")
    until("the migration to end", lambda: "migration ended by a failover" in old.log())
    old.command("migrate", "start", "source", "moving", "--objects-only")
    old.command("migrate", "verify", "moving")
    catch_up(new)
    assert read(new.s3, "moving", "old") == b"old"


def test_name_of_the_bucket_for_unsent_objects_is_reserved(servers):
    primary, standby = start_store(servers), start_store(servers)
    primary.s3.create_bucket(Bucket="holdfast-unsent")
    assert "holdfast-unsent" in primary.command("standby", "invite", code=1)
    primary.s3.delete_bucket(Bucket="holdfast-unsent")
    link(primary, standby)
    assert "InvalidBucketName" in find_error(primary.s3.create_bucket, Bucket="holdfast-unsent")
