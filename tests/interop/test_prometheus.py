"""The alert rules in a real Prometheus that scrapes real nodes, with waiting times cut to a sixtieth."""

from __future__ import annotations

import os

import pytest
import yaml

from tests.compat.chart import filter_by_kind, render
from tests.servers.holdfast import Holdfast
from tests.servers.process import ROOT, Servers, free_port, until
from tests.servers.prometheus import Prometheus

pytestmark = pytest.mark.timeout(400)

# These depend on the machine that runs the tests: how full its disk is, and how busy it is.
OF_THE_MACHINE = {"DriveFull", "DiskStateCheckSlow", "ConditionDegraded"}


def compose_job():
    config = yaml.safe_load((ROOT / "monitoring/prometheus/prometheus.yml").read_text())
    return config["scrape_configs"][0]["job_name"]


def chart_job(release):
    """The Prometheus operator names a job after the Service that its ServiceMonitor selects."""
    documents = render({"serviceMonitor": {"enabled": True}}, release)
    (monitor,) = filter_by_kind(documents, "ServiceMonitor")
    wanted = monitor["spec"]["selector"]["matchLabels"].items()
    services = [each["metadata"] for each in filter_by_kind(documents, "Service")]
    (name,) = (each["name"] for each in services if wanted <= each["labels"].items())
    return name


def down(prometheus):
    firing = prometheus.firing()
    return {each.get("job") for each in firing if each["alertname"] == "AllNodesDown"}


@pytest.fixture(scope="module")
def node(servers):
    return Holdfast(servers)


@pytest.mark.exclusive  # other tests would saturate the disk, which rightly raises DrivesSaturated
def test_a_healthy_single_node_raises_no_alert(node):
    with Servers() as servers:
        prometheus = Prometheus(servers, {compose_job(): [f"127.0.0.1:{node.port}"]})
        node.s3.create_bucket(Bucket="data")

        def use_the_node():
            for size in (100, 600_000):
                node.s3.put_object(Bucket="data", Key=str(size), Body=os.urandom(size))
                node.s3.get_object(Bucket="data", Key=str(size))["Body"].read()
            return prometheus.query("count_over_time(holdfast_stripe_margin_count[5m]) >= 10")

        until("ten scrapes with writes", use_the_node)
        assert [
            rate > 0 for _, rate in prometheus.query("rate(holdfast_stripe_margin_count[1m])")
        ] == [True]
        rules = [rule for group in prometheus.api("rules")["groups"] for rule in group["rules"]]
        assert {rule["health"] for rule in rules} == {"ok"}
        assert {rule["name"] for rule in rules if rule["alerts"]} <= OF_THE_MACHINE
        assert not prometheus.query('last_over_time(ALERTS{alertname="StripeMarginSpent"}[5m])')
    assert "!" not in node.command("status")


def test_an_alert_fires_when_all_nodes_are_down(node):
    target, dead = f"127.0.0.1:{node.port}", f"127.0.0.1:{free_port()}"
    # The chart truncates the last name, so that it no longer contains "holdfast".
    jobs = {compose_job(), chart_job("prod"), chart_job("production-backups-of-europe")}
    with Servers() as servers:
        prometheus = Prometheus(servers, {})
        until("the alert without any target", lambda: down(prometheus) == {None})

        prometheus.retarget({job: [target, dead] for job in jobs} | {"postgres": [dead]})
        until("a scrape of each job", lambda: len(prometheus.query("up == 1")) == len(jobs))
        until("no alert while one node answers", lambda: not down(prometheus))

        node.stop()
        until("an alert for each job", lambda: down(prometheus) == jobs)
        node.start()
        until("the alerts to end", lambda: not down(prometheus))

        # Deleted pods leave no failing target behind.
        prometheus.retarget({job: [target] if job == compose_job() else [] for job in jobs})
        until("alerts for vanished targets", lambda: down(prometheus) == jobs - {compose_job()})
