"""The feature level that the rules of a restored bucket need."""

from __future__ import annotations

import pytest

from node.base.model.setting_levels import find_settings_level


def notify(arn, event="ObjectCreated:*"):
    rule = f"<QueueConfiguration><Queue>arn:{arn}</Queue><Event>s3:{event}</Event></QueueConfiguration>"
    return {"notification": f"<NotificationConfiguration>{rule}</NotificationConfiguration>"}


def replicate(more=""):
    rule = f"<Rule><Status>Enabled</Status>{more}<Destination><Bucket>arn:aws:s3:t::bkt</Bucket></Destination></Rule>"
    return {"replication": f"<ReplicationConfiguration>{rule}</ReplicationConfiguration>"}


@pytest.mark.parametrize(
    ("settings", "level"),
    [
        ({}, 1),
        (notify("minio:sqs::1:kafka") | replicate(), 1),  # the webhook named kafka
        (notify("aws:sqs:::hook", "ObjectAccessed:Get"), 6),
        (notify("aws:sqs:::hook", "ObjectTagging:*"), 8),
        (notify("minio:sqs::1:nats"), 8),
        (replicate("<DeleteReplication><Status>Enabled</Status></DeleteReplication>"), 8),
    ],
)
def test_rules_need_the_level_that_introduced_them(settings, level):
    assert find_settings_level(settings, {"hook", "kafka"}) == level
