"""The rules that `holdfast replication add` stores beside existing ones."""

import pytest
from defusedxml.ElementTree import fromstring

from node.api.admin.replication_rules import with_rule_for
from node.base.model.copy_coverage import covers_bucket
from node.base.model.replication import REPLICATION, parse_rules

ON = "<Status>Enabled</Status>"


@pytest.mark.parametrize("prefix", ["", "logs/"])
@pytest.mark.parametrize("priority", [0, 7])
def test_an_existing_rule_keeps_its_options_for_exactly_its_keys(prefix, priority):
    stored = (
        '<ReplicationConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Role>r</Role><Rule>'
        f"<Priority>{priority}</Priority><Filter><Prefix>{prefix}</Prefix></Filter>{ON}"
        f"<SourceSelectionCriteria><ReplicaModifications>{ON}</ReplicaModifications></SourceSelectionCriteria>"
        "<Destination><Bucket>arn:aws:s3:backup::copy</Bucket></Destination>"
        f"<DeleteMarkerReplication>{ON}</DeleteMarkerReplication><DeleteReplication>{ON}</DeleteReplication>"
        "</Rule></ReplicationConfiguration>"
    )
    rules = parse_rules(fromstring(with_rule_for({REPLICATION: stored}, "backup/copy")))
    assert covers_bucket(rules, "backup/copy", with_kms=True)
    found = [(rule.filter.prefix, rule.deletes, rule.modifications) for rule in rules]
    assert found == [(prefix, True, True)] + [("", False, False)] * bool(prefix)
