"""What `holdfast heal scrub` sees between its request and the end of the pass."""

import asyncio

from node.app.status.local_report import LocalReporter
from tests.sim.world import simulate


def test_the_first_date_of_a_new_drive_is_not_taken_for_the_requested_scrub(monkeypatch):
    async def scenario(world):
        with monkeypatch.context() as patch:  # the request comes before the job has seen the drive
            patch.setattr("node.services.repair.scrub.list_serving_slots", lambda *_: ())
            await world.start()
        reporter = LocalReporter(world.boxes[1].node)
        world.maintenance(1).scrubber.request_scrub()
        seen = list(reporter.build_report().drives)
        world.on_drive_op = lambda *_: seen.extend(reporter.build_report().drives)
        await asyncio.sleep(30)
        finished = [each for each in seen if each.scrubbed_s and not each.scrubbing]
        assert not seen[0].scrubbed_s
        assert finished and all(each.scrub_keys for each in finished)

    assert simulate(scenario, seed=1, nodes=1, drives=1).anomalies == []
