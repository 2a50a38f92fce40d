"""A standby that is dead, frozen or restored catches up, and an emptied or restored primary does not erase it."""

from __future__ import annotations

import shutil
import signal
from collections.abc import Iterator

import pytest

from tests.interop.standby_load import CLIENT, PLAIN, VERSIONED, Load, create_buckets
from tests.interop.standby_stores import (
    assert_equal,
    catch_up,
    create_bucket,
    create_user,
    describe_store,
    find_error,
    list_unsent,
    read,
    read_status,
    read_unsent,
    start_pair,
    wait_for_status,
)
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, until


@pytest.fixture
def pair() -> Iterator[tuple[Holdfast, Holdfast]]:
    with Servers() as servers:
        primary, standby = start_pair(servers)
        create_buckets(primary.s3)
        yield primary, standby


def save_drive(node: Holdfast) -> None:
    node.stop()
    shutil.copytree(node.path, f"{node.path}.saved")
    node.start()


def restore_drive(node: Holdfast) -> None:
    """Like the rollback of a snapshot, it keeps the drive's folder."""
    node.stop()
    for each in node.path.iterdir():
        shutil.rmtree(each) if each.is_dir() else each.unlink()
    shutil.copytree(f"{node.path}.saved", node.path, dirs_exist_ok=True)
    node.start()


def write(load: Load, node: Holdfast, count: int) -> None:
    with load.running(node.client(**CLIENT)):
        load.wait_for_writes(count)
    assert load.failures == []


@pytest.mark.ci_cases("dead")
@pytest.mark.parametrize("outage", ["dead", "frozen"])
def test_outage_fails_no_request_and_the_standby_catches_up(pair, outage):
    primary, standby = pair
    s3, load, keys = primary.s3, Load(0.02), create_user(primary, "leaver")
    for bucket in ("deleted", "recreated"):
        for key in ("old", "both"):
            s3.put_object(Bucket=create_bucket(s3, bucket), Key=key, Body=b"first")
    write(load, primary, 20)
    catch_up(standby)

    standby.process.send_signal(signal.SIGKILL if outage == "dead" else signal.SIGSTOP)
    write(load, primary, 60)
    for bucket in ("deleted", "recreated"):
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "old"}, {"Key": "both"}]})
        s3.delete_bucket(Bucket=bucket)
    s3.put_object(Bucket=create_bucket(s3, "recreated", versioned=True), Key="both", Body=b"second")
    primary.iam.delete_access_key(UserName="leaver", AccessKeyId=keys[0])
    until("the primary reports the outage", lambda: read_status(primary)["contact_error"])
    primary.restart()  # the log of changes is durable
    if outage == "dead":
        standby.start()
    else:
        standby.process.send_signal(signal.SIGCONT)

    catch_up(standby)
    load.check(standby.s3)
    assert_equal(primary, standby)
    assert find_error(standby.client("s3", keys).list_buckets) == "InvalidAccessKeyId"


@pytest.mark.full
def test_overflow_of_the_log_fails_no_request_and_loses_no_change(pair):
    primary, standby = pair
    load = Load(0.02)
    write(load, primary, 30)
    catch_up(standby)
    standby.stop()
    for batch in range(40):  # 40 MB of names; the log takes 32 MiB
        names = [{"Key": f"{batch}/{number}".ljust(1000, "x")} for number in range(1000)]
        deleted = primary.s3.delete_objects(Bucket=PLAIN, Delete={"Objects": names, "Quiet": True})
        assert "Errors" not in deleted
    write(load, primary, 60)
    files = (each for each in primary.path.rglob("*") if each.is_file())
    assert any(f"overflow/{VERSIONED}".encode() in each.read_bytes() for each in files)
    standby.start()
    catch_up(standby)
    load.check(standby.s3)
    assert_equal(primary, standby)


@pytest.mark.full
def test_standby_restored_from_an_older_copy_catches_up(pair):
    primary, standby = pair
    load = Load(0.02)
    write(load, primary, 30)
    catch_up(standby)
    save_drive(standby)
    write(load, primary, 60)
    catch_up(standby)
    catch_up(standby)  # by now the primary has deleted its log
    restore_drive(standby)
    catch_up(standby)
    load.check(standby.s3)
    assert_equal(primary, standby)


@pytest.mark.full
def test_emptied_primary_does_not_erase_the_standby(pair):
    primary, standby = pair
    load, keys = Load(0.02), create_user(primary, "app")
    write(load, primary, 30)
    catch_up(standby)
    before = describe_store(standby.s3)
    primary.stop()
    shutil.rmtree(primary.path)
    primary.start()
    create_buckets(primary.s3)

    until("status says so", lambda: "does not know" in read_status(standby)["contact_error"])
    assert describe_store(standby.s3) == before
    assert "Failover" in standby.command("standby", "promote", "--yes")
    standby.client("s3", keys).put_object(Bucket=PLAIN, Key="new")
    load.check(standby.s3)


@pytest.mark.ci_cases("150")
@pytest.mark.parametrize("new_writes", [0, 150])
def test_restored_primary_does_not_erase_the_standby(pair, new_writes):
    primary, standby = pair
    load = Load(0.02)
    write(load, primary, 15)
    catch_up(standby)
    save_drive(primary)
    keys = create_user(primary, "app")
    write(load, primary, 30)
    primary.s3.put_object(Bucket=create_bucket(primary.s3, "newer"), Key="k", Body=b"only copy")
    catch_up(standby)
    before = describe_store(standby.s3)

    standby.stop()  # so that the primary's counters can pass their earlier values unseen
    restore_drive(primary)
    for number in range(new_writes):
        primary.s3.put_object(Bucket=PLAIN, Key=f"new/{number}", Body=b"%d" % number)
    for number in range(new_writes // 30):
        create_user(primary, f"new{number}")
    standby.start()
    wait_for_status(standby, stopped=True)
    wait_for_status(primary, stopped=True)
    assert "promote" in standby.command("standby", "--check", code=1)
    standby.command("standby", "--wait", code=1)
    assert describe_store(standby.s3) == before

    assert "Failover" in standby.command("standby", "promote", "--yes")
    wait_for_status(primary, role="standby")
    catch_up(primary)
    assert describe_store(standby.s3) == before
    load.check(primary.client("s3", keys))
    assert read(primary.s3, "newer", "k") == b"only copy"
    unsent = list_unsent(primary)
    for number in range(new_writes):
        assert (PLAIN, f"new/{number}") in unsent
        assert read_unsent(primary.s3, PLAIN, f"new/{number}") == [b"%d" % number]
