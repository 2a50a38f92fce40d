"""Cuts the power of a whole primary, or of its standby, while an application writes."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.interop.standby_load import CLIENT, PLAIN, Load, create_buckets
from tests.interop.standby_stores import (
    assert_equal,
    catch_up,
    create_user,
    find_error,
    link,
    list_unsent,
    read_status,
    read_unsent,
    wait_for_status,
)
from tests.servers.process import until

from .standby_sites import Site, start_sites

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]


class LagChecker:
    """Checks that the standby has every write that is older than the lag which its status reports."""

    def __init__(self, load: Load, standby: Site, s3: Any) -> None:
        self.load, self.standby, self.s3 = load, standby, s3
        self.complete_until_s, self.checked = 0.0, 0

    def sample(self) -> None:
        status = read_status(self.standby)
        if status["lag_s"] is not None:
            since_s = self.complete_until_s
            self.complete_until_s = max(since_s, status["now_s"] - status["lag_s"])
            self.checked += self.load.check(self.s3, self.complete_until_s, since_s)

    def sample_for(self, writes: int) -> None:
        wanted = self.checked + writes
        until(
            "the standby has more writes", lambda: self.sample() or self.checked >= wanted, 120, 0.3
        )


@pytest.mark.ci_cases("3x1-1x1-link cut")
@pytest.mark.parametrize("before", ["link cut", "link up"])
@pytest.mark.parametrize(("primary", "standby"), [("3x1", "1x1"), ("4x4", "2x2")])
def test_failover_and_failback_lose_no_write(primary: str, standby: str, before: str) -> None:
    with start_sites(primary, standby) as (first, second):
        keys, load = create_user(first, "app"), Load()
        at_first, at_second = first.clients(keys, **CLIENT), second.clients(keys, **CLIENT)
        lag = LagChecker(load, second, at_second[0])
        create_buckets(first.s3)

        with load.running(*at_first):
            load.wait_for_writes(15)
            link(first, second)
            lag.sample_for(100)
            if before == "link cut":
                first.cut_off_from(second)
            load.wait_for_writes(40, lag.sample)
            assert load.failures == []
            first.power_off()

        lag.sample()
        assert "Failover" in second.command("standby", "promote", "--yes")
        assert load.check(at_second[0], lag.complete_until_s) >= 100
        lacking = load.fail_over(at_second[0])
        assert lacking >= 20 or before == "link up"

        load.failures.clear()
        with load.running(*at_second):
            load.wait_for_writes(30)
        assert load.failures == []
        at_second[0].put_object(Bucket=PLAIN, Key="both", Body=b"second")
        first.power_on()
        if before == "link cut":  # so it does not know that it was replaced
            at_first[0].put_object(Bucket=PLAIN, Key="both", Body=b"first")
            first.lab.fabric.clear_partitions()
        wait_for_status(first, role="standby")
        with load.running(*at_second):
            catch_up(first)
        assert load.failures == []
        for s3 in at_first:
            assert find_error(s3.put_object, Bucket=PLAIN, Key="late") == "AccessDenied"
        catch_up(first)
        unsent = list_unsent(first)
        load.check_unsent(first.s3, unsent)
        if before == "link cut":
            assert unsent[PLAIN, "both"] == {"moved"}
            assert read_unsent(first.s3, PLAIN, "both") == [b"second", b"first"]

        with load.running(*at_second, *at_first):
            load.wait_for_writes(15)
            assert "Planned switch" in first.command("standby", "promote", "--yes")
            load.wait_for_writes(30)
        assert [read_status(site)["role"] for site in (first, second)] == ["primary", "standby"]
        load.check(at_first[-1])
        load.check_unsent(first.s3, list_unsent(first))
        catch_up(second)
        assert_equal(first, second)


@pytest.mark.full
@pytest.mark.parametrize(("primary", "standby"), [("1x1", "3x1"), ("3x1", "1x1")])
def test_standby_keeps_what_it_reported_through_power_cuts(primary: str, standby: str) -> None:
    with start_sites(primary, standby) as (first, second):
        keys, load = create_user(first, "app"), Load(pause_s=0.4)
        lag = LagChecker(load, second, second.client("s3", keys))
        create_buckets(first.s3)

        def put(number: int) -> None:
            first.s3.put_object(Bucket=PLAIN, Key=f"old/{number}", Body=b"%8d" % number * 20_000)

        def has_begun() -> bool:
            return not find_error(second.s3.head_object, Bucket=PLAIN, Key="old/0")

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(put, range(150)))
        # A slow link makes the first copy outlast the next steps.
        for node in second.nodes:
            first.lab.fabric.degrade_link(node, rate=20)
        with load.running(*first.clients(keys, **CLIENT)):
            link(first, second)
            until("the first copy has begun", has_begun)
            assert read_status(second)["lag_s"] is None
            second.power_off()
            second.power_on()
            for node in second.nodes:
                first.lab.fabric.restore_link(node)
            lag.sample_for(30)
            lag.sample_for(30)

            second.power_off()
            load.wait_for_writes(30)
            second.cut_off_from(first)  # so that it cannot fetch again what it has lost
            second.power_on()
            load.check(lag.s3, lag.complete_until_s)
            first.lab.fabric.clear_partitions()
            returned_s = time.time()
            until("it follows", lambda: lag.sample() or lag.complete_until_s > returned_s, 120, 0.3)
        assert load.failures == []
        catch_up(second)
        load.check(lag.s3)
        assert_equal(first, second)
