"""Tests metric names and types, the sample that each report changes, and the observer protocols."""

from __future__ import annotations

import inspect
import time
from collections.abc import Callable, Sequence

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.parser import text_string_to_metric_families

from locks.ports import LockObserver
from node.base.limits import METRIC_CHILDREN
from node.cluster.drives.monitored_drive import DriveState
from node.runtime.interfaces import Clock
from node.runtime.observe.metric_types import CounterFamily
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.metrics.calls_and_peers import INSTANT_OUTCOMES
from tests.unit.runtime.observe.manual_clock import ManualClock

SPECIFIED = {
    "rustfs_disk_state_check_duration_seconds": ("histogram", ()),
    "rustfs_disk_state_check_timeouts": ("counter", ("set",)),
    "rustfs_config_read_duration_seconds": ("histogram", ("operation",)),
    "rustfs_config_lock_retries": ("counter", ("operation",)),
    "rustfs_config_lock_timeouts": ("counter", ("operation",)),
    "rustfs_config_read_timeouts": ("counter", ("operation",)),
}


def samples(metrics: Metrics) -> dict[str, float]:
    """Parses the metrics page into a map from `name{label="value"}` to the value."""
    found = {}
    for family in text_string_to_metric_families(metrics.render().decode()):
        for sample in family.samples:
            labels = ",".join(f'{k}="{v}"' for k, v in sorted(sample.labels.items()))
            found[f"{sample.name}{{{labels}}}" if labels else sample.name] = sample.value
    return found


def test_lock_metrics_implement_the_lock_observer() -> None:
    protocol, implementation = LockObserver, type(Metrics().locks)
    methods = {n: f for n, f in vars(protocol).items() if callable(f) and not n.startswith("_")}
    assert methods
    for name, wanted in methods.items():
        theirs = list(inspect.signature(wanted).parameters.values())
        ours = list(inspect.signature(getattr(implementation, name)).parameters.values())
        shape = [(p.name, p.kind, p.annotation) for p in theirs]
        assert [(p.name, p.kind, p.annotation) for p in ours[: len(theirs)]] == shape, name
        assert all(p.default is not p.empty for p in ours[len(theirs) :]), name


def test_fake_clock_implements_clock() -> None:
    clock: Clock = ManualClock()
    assert clock.now() > 0


def test_specified_metrics_have_their_exact_names_types_and_labels() -> None:
    metrics = Metrics()
    metrics.drives.count_state_check_timeout("0-3")
    families = {f.name: f for f in text_string_to_metric_families(metrics.render().decode())}
    rustfs = {name for name in families if name.startswith("rustfs_")}
    assert rustfs == set(SPECIFIED)
    for name, (kind, labels) in SPECIFIED.items():
        assert families[name].type == kind
        for sample in families[name].samples:
            assert set(sample.labels) - {"le"} == set(labels), sample
    assert samples(metrics)['rustfs_disk_state_check_timeouts_total{set="0-3"}'] == 1


def test_other_metrics_have_the_holdfast_prefix() -> None:
    metrics = Metrics()
    for family in metrics.registry.collect():
        assert family.name.startswith("holdfast_") or family.name in SPECIFIED, family.name


@pytest.mark.parametrize(
    "bounds",
    [
        Metrics().drives.checks.cell().bounds,
        Metrics().identity.reads.cell("iam").bounds,
        Metrics().guard.seconds.cell("peer", "LOCK").bounds,
        Metrics().requests.first_byte_seconds.cell("GetObject").bounds,
    ],
)
def test_histogram_buckets_include_the_documented_timeouts(bounds: Sequence[float]) -> None:
    assert {2.0, 3.0, 5.0, 10.0} <= set(bounds)
    assert list(bounds) == sorted(set(bounds))


def test_counters_of_rare_events_exist_before_the_first() -> None:
    # Prometheus sees no increase in a counter that first appears with its first event.
    metrics = Metrics(clock=ManualClock())
    metrics.drives.set_drive_state("/data/disk1", DriveState.ONLINE)
    metrics.quorum.set_required_spare_shards({0: 4})
    metrics.guard.set_breaker_state("n2:9002", "bulk", 0)
    found = samples(metrics)
    for name in (
        'rustfs_config_lock_timeouts_total{operation="iam"}',
        'rustfs_config_lock_retries_total{operation="iam"}',
        'rustfs_config_read_timeouts_total{operation="iam"}',
        'rustfs_config_read_timeouts_total{operation="config"}',
        'holdfast_rotten_blocks_total{drive="/data/disk1"}',
        'holdfast_thin_writes_total{set="0"}',
        'holdfast_locks_lost_total{class="object"}',
        'holdfast_breaker_transitions_total{class="bulk",peer="n2:9002",state="open"}',
        'holdfast_cascades_total{pattern="peer_unreachable_to_lock_timeout"}',
        "holdfast_repair_queue_depth",
        "holdfast_undecided_writes",
        "holdfast_census_failures_total",
    ):
        assert found[name] == 0.0, name


def test_histogram_counts_are_cumulative_and_inclusive() -> None:
    metrics = Metrics()
    for seconds in (0.001, 2.0, 2.0001, 3.0, 99.0):
        metrics.drives.record_state_check(seconds)
    found = samples(metrics)
    name = "rustfs_disk_state_check_duration_seconds"
    assert found[f'{name}_bucket{{le="0.005"}}'] == 1
    assert found[f'{name}_bucket{{le="2.0"}}'] == 2
    assert found[f'{name}_bucket{{le="3.0"}}'] == 4
    assert found[f'{name}_bucket{{le="10.0"}}'] == 4
    assert found[f'{name}_bucket{{le="+Inf"}}'] == found[f"{name}_count"] == 5
    assert found[f"{name}_sum"] == pytest.approx(106.0011)


def test_guard_outcomes_are_counted_and_only_real_calls_are_timed() -> None:
    metrics = Metrics()
    for outcome, seconds in (("ok", 0.01), ("ok", 0.02), ("timeout", 3.0), ("refused", 0.0)):
        metrics.guard.record_call_durations("peer", "COMMIT", outcome, seconds)
    found = samples(metrics)
    counted = 'holdfast_guard_outcomes_total{{name="COMMIT",outcome="{}",path="peer"}}'
    assert [found[counted.format(o)] for o in ("ok", "timeout", "refused")] == [2, 1, 1]
    assert found['holdfast_guard_duration_seconds_count{name="COMMIT",path="peer"}'] == 3


def test_requests() -> None:
    metrics = Metrics()
    metrics.requests.adjust_in_flight("GetObject", 1)
    metrics.requests.adjust_in_flight("GetObject", 1)
    metrics.requests.adjust_in_flight("GetObject", -1)
    metrics.requests.record_request("GetObject", 200, 8.0, 0.02)
    metrics.requests.record_request("HeadObject", 404, 0.3)
    metrics.requests.count_load_shedding("s3")
    found = samples(metrics)
    assert found['holdfast_requests_in_flight{operation="GetObject"}'] == 1
    assert found['holdfast_requests_total{operation="GetObject",status="200"}'] == 1
    assert found['holdfast_request_duration_seconds_sum{operation="GetObject"}'] == 8.0
    assert found['holdfast_request_first_byte_seconds_sum{operation="GetObject"}'] == 0.02
    assert found['holdfast_request_first_byte_seconds_sum{operation="HeadObject"}'] == 0.3
    assert found['holdfast_shed_total{what="s3"}'] == 1


def test_breakers_show_their_state_and_count_changes_only() -> None:
    metrics = Metrics()
    for state in (0, 0, 2, 2, 1, 0):
        metrics.guard.set_breaker_state("n4:9002", "fast", state)
    found = samples(metrics)
    assert found['holdfast_breaker_state{class="fast",peer="n4:9002"}'] == 0
    moved = 'holdfast_breaker_transitions_total{{class="fast",peer="n4:9002",state="{}"}}'
    assert [found[moved.format(s)] for s in ("closed", "half_open", "open")] == [1, 1, 1]


def test_a_peer_is_lost_once_until_it_returns() -> None:
    metrics = Metrics()
    for up in (False, True, True, False, False, True, False):  # initially never online
        metrics.guard.set_peer_state("n4:9002", up, 0.0, 1)
    assert samples(metrics)['holdfast_peer_lost_total{peer="n4:9002"}'] == 2


REPORTS: list[tuple[Callable[[Metrics], None], str, float]] = [
    (lambda m: m.guard.set_peer_state("p", True, 0.5, 7), 'holdfast_peer_up{peer="p"}', 1),
    (lambda m: m.guard.set_peer_state("p", True, 0.5, 7), 'holdfast_peer_suspicion{peer="p"}', 0.5),
    (lambda m: m.guard.set_peer_state("p", True, 0.5, 7), 'holdfast_peer_incarnation{peer="p"}', 7),
    (
        lambda m: m.guard.record_heartbeat_rtt("p", 0.002),
        'holdfast_heartbeat_rtt_seconds_count{peer="p"}',
        1,
    ),
    (
        lambda m: m.drives.set_drive_state("d", DriveState.HUNG),
        'holdfast_drive_state{drive="d"}',
        7,
    ),
    (
        lambda m: m.drives.record_operation("d", "Commit", 0.25),
        'holdfast_drive_operation_duration_seconds_sum{drive="d",operation="Commit"}',
        0.25,
    ),
    (
        lambda m: m.drives.set_drive_usage("d", 100, 40, 1),
        'holdfast_drive_total_bytes{drive="d"}',
        100,
    ),
    (
        lambda m: m.drives.set_drive_usage("d", 100, 40, 1),
        'holdfast_drive_free_bytes{drive="d"}',
        40,
    ),
    (
        lambda m: m.drives.set_drive_usage("d", 100, 40, 1),
        'holdfast_drive_reserve_bytes{drive="d"}',
        1,
    ),
    (
        lambda m: m.drives.record_sync_duration("d", 0.5),
        'holdfast_drive_sync_duration_seconds_sum{drive="d"}',
        0.5,
    ),
    (
        lambda m: m.identity.record_config_read("iam", 6.0),
        'rustfs_config_read_duration_seconds_bucket{le="7.5",operation="iam"}',
        1,
    ),
    (
        lambda m: m.identity.count_config_timeout("config"),
        'rustfs_config_read_timeouts_total{operation="config"}',
        1,
    ),
    (lambda m: m.locks.on_retry("iam"), 'rustfs_config_lock_retries_total{operation="iam"}', 1),
    (lambda m: m.locks.on_timeout("iam"), 'rustfs_config_lock_timeouts_total{operation="iam"}', 1),
    (
        lambda m: m.locks.on_acquired("object", 0.1),
        'holdfast_lock_wait_seconds_sum{class="object"}',
        0.1,
    ),
    (lambda m: m.locks.on_lost("iam"), 'holdfast_locks_lost_total{class="iam"}', 1),
    (lambda m: m.locks.set_locks_held(3), "holdfast_locks_held", 3),
    (lambda m: m.locks.set_locks_revoked(2), "holdfast_locks_broken_total", 2),
    (lambda m: m.quorum.record_set_health(0, 12, 4, 3), 'holdfast_set_drives_online{set="0"}', 12),
    (lambda m: m.quorum.record_set_health(0, 12, 4, 3), 'holdfast_set_read_tolerance{set="0"}', 4),
    (
        lambda m: m.quorum.record_set_health(0, 8, 0, -1),
        'holdfast_set_write_tolerance{set="0"}',
        -1,
    ),
    (lambda m: m.repair.set_repair_queue(9, 61.0), "holdfast_repair_queue_depth", 9),
    (lambda m: m.repair.set_repair_queue(9, 61.0), "holdfast_repair_oldest_seconds", 61),
    (lambda m: m.repair.set_in_doubt_writes(2, 5.0), "holdfast_undecided_writes", 2),
    (lambda m: m.repair.set_in_doubt_writes(2, 5.0), "holdfast_undecided_oldest_seconds", 5),
    (
        lambda m: m.repair.count_in_doubt_resolution("forward"),
        'holdfast_settled_writes_total{direction="forward"}',
        1,
    ),
    (lambda m: m.repair.count_repaired_shards(4), "holdfast_repaired_shards_total", 4),
    (lambda m: m.repair.count_incomplete_repairs(2), "holdfast_census_failures_total", 2),
    (lambda m: m.quorum.count_hedged_request("fast"), 'holdfast_hedges_total{class="fast"}', 1),
    (
        lambda m: m.quorum.count_straggler_request("bulk"),
        'holdfast_stragglers_total{class="bulk"}',
        1,
    ),
    (
        lambda m: m.integrity.count_shard_read_fallback("late"),
        'holdfast_replaced_shards_total{reason="late"}',
        1,
    ),
    (lambda m: m.integrity.count_corrupt_read(), "holdfast_corrupt_reads_total", 1),
    (lambda m: m.integrity.count_corrupt_block("d"), 'holdfast_rotten_blocks_total{drive="d"}', 1),
    (lambda m: m.identity.set_identity_version(12), "holdfast_identity_version", 12),
    (lambda m: m.identity.set_identity_lag(1.5), "holdfast_identity_lag_seconds", 1.5),
    (
        lambda m: m.integrity.set_last_scrub_time("d", 1e9),
        'holdfast_scrub_last_pass_timestamp_seconds{drive="d"}',
        1e9,
    ),
    (
        lambda m: m.process.set_build_info("0.1.0", "isa-l"),
        'holdfast_build_info{codec="isa-l",version="0.1.0"}',
        1,
    ),
]


@pytest.mark.parametrize(("report", "sample", "value"), REPORTS)
def test_each_report_is_exported(
    report: Callable[[Metrics], None], sample: str, value: float
) -> None:
    metrics = Metrics()
    assert samples(metrics).get(sample, 0.0) != value
    report(metrics)
    assert samples(metrics)[sample] == value


def test_margins_and_thin_writes() -> None:
    metrics = Metrics()
    metrics.quorum.set_required_spare_shards({0: 4, 1: 2})
    for set_index, margin in ((0, 4), (0, 3), (0, 8), (1, 2), (1, 1), (2, 1), (2, 0)):
        metrics.quorum.record_spare_shards(set_index, margin)
    found = samples(metrics)
    assert [found[f'holdfast_thin_writes_total{{set="{s}"}}'] for s in range(3)] == [1, 1, 1]
    assert found['holdfast_stripe_margin_bucket{le="3.0",set="0"}'] == 1
    assert found['holdfast_stripe_margin_count{set="0"}'] == 3


def test_wall_clock_is_exported_for_prometheus_to_compare() -> None:
    clock = ManualClock()
    metrics = Metrics(clock=clock)
    assert samples(metrics)["holdfast_clock_timestamp_seconds"] == clock.now()
    clock.at += 5
    assert samples(metrics)["holdfast_clock_timestamp_seconds"] == clock.now()
    assert "holdfast_clock_timestamp_seconds" not in samples(Metrics())


def test_memory_is_measured_on_each_scrape() -> None:
    metrics = Metrics()
    assert "holdfast_memory_bytes" not in samples(metrics)
    taken = iter((100, 200))
    metrics.process.track_memory(lambda: next(taken), 512)
    found = samples(metrics)
    assert (found["holdfast_memory_bytes"], found["holdfast_memory_limit_bytes"]) == (100, 512)
    assert samples(metrics)["holdfast_memory_bytes"] == 200


def test_cascade_is_counted_once_and_clears_automatically() -> None:
    clock = ManualClock()
    metrics = Metrics(clock=clock)
    counted = 'holdfast_cascades_total{pattern="peer_unreachable_to_lock_timeout"}'
    active = 'holdfast_cascade_active{pattern="peer_unreachable_to_lock_timeout"}'

    metrics.guard.set_peer_state("n4:9002", False, 9.0, 0)  # never online, so not a failure
    metrics.locks.on_timeout("iam")
    assert samples(metrics)[counted] == 0

    metrics.guard.set_peer_state("n4:9002", True, 0.0, 1)
    metrics.guard.set_peer_state("n4:9002", False, 9.0, 1)
    clock.at += 10
    metrics.locks.on_timeout("object")
    metrics.locks.on_timeout("object")
    assert (samples(metrics)[counted], samples(metrics)[active]) == (1, 1)
    assert metrics.cascades.active_patterns() == ("peer_unreachable_to_lock_timeout",)
    clock.at += 31
    assert (samples(metrics)[counted], samples(metrics)[active]) == (1, 0)
    assert metrics.cascades.active_patterns() == ()


def test_uploads_that_fail_after_lock_timeouts_are_a_cascade() -> None:
    clock = ManualClock()
    metrics = Metrics(clock=clock)
    metrics.locks.on_timeout("object")
    metrics.requests.record_request("GetObject", 503, 0.1)
    metrics.requests.record_request("PutObject", 412, 0.1)
    assert metrics.cascades.active_patterns() == ()
    metrics.requests.record_request("PutObject", 503, 0.1)
    assert metrics.cascades.active_patterns() == ("lock_timeout_to_upload_failed",)


def test_a_family_is_bounded_whatever_its_labels() -> None:
    family = CounterFamily(CollectorRegistry(), "holdfast_test", "A test.", ["name"])
    for n in range(METRIC_CHILDREN + 50):
        family.cell(str(n)).value += 1
    assert len(family) == METRIC_CHILDREN + 1
    assert family.cell("other").value == 50
    assert sum(cell.value for _, cell in family.cells_by_labels()) == METRIC_CHILDREN + 50


def test_a_name_is_registered_once() -> None:
    registry = CollectorRegistry()
    Metrics(registry)
    with pytest.raises(ValueError, match="Duplicated"):
        Metrics(registry)


def test_nodes_in_one_process_do_not_mix() -> None:
    one, two = Metrics(), Metrics()
    one.repair.count_repaired_shards(1)
    assert samples(two)["holdfast_repaired_shards_total"] == 0


def test_hot_reports_stay_cheap() -> None:
    # The limit is generous: the target is 3 us and the measured cost 0.5 us.
    metrics = Metrics()
    rounds = 20_000
    best = min(_timed(metrics, rounds) for _ in range(3))
    assert best / rounds < 30e-6


def _timed(metrics: Metrics, rounds: int) -> float:
    began = time.thread_time()
    for _ in range(rounds):
        metrics.guard.record_call_durations("peer", "PREPARE", "ok", 0.003)
    return time.thread_time() - began


def test_instant_outcomes_are_names_the_guard_uses() -> None:
    assert {"refused", "shed", "retried"} == INSTANT_OUTCOMES
