"""All crash scenarios, by name."""

from __future__ import annotations

from tests.crash.bulk_scenarios import BULK_SCENARIOS
from tests.crash.maintenance_scenarios import MAINTENANCE_SCENARIOS
from tests.crash.object_scenarios import BUCKET_SCENARIOS, OBJECT_SCENARIOS
from tests.crash.upload_scenarios import UPLOAD_SCENARIOS
from tests.crash.version_scenarios import VERSION_SCENARIOS

SCENARIOS = {
    scenario.name: scenario
    for scenario in (
        *OBJECT_SCENARIOS,
        *VERSION_SCENARIOS,
        *BULK_SCENARIOS,
        *UPLOAD_SCENARIOS,
        *BUCKET_SCENARIOS,
        *MAINTENANCE_SCENARIOS,
    )
}
