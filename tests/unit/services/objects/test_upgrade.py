"""Tests that a mixed-version cluster stores nothing that its older nodes would misread."""

from __future__ import annotations

import pytest

from node.base.config.feature_levels import CHECKSUMS
from node.base.errors import CodedError
from node.base.model.checksums import ALGORITHMS
from node.base.model.objects import NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from node.cluster.state.heartbeat_fields import LEVEL
from tests.fakes.checksums import checksum
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.virtual_time import run_virtual

DATA = b"123456789"
NEW = tuple(name for name, algorithm in ALGORITHMS.items() if algorithm.level == CHECKSUMS)


class Summed(BytesBody):
    """A body with a client-chosen checksum algorithm."""

    def __init__(self, algorithm: str) -> None:
        super().__init__(DATA)
        self.checksum = algorithm


def test_new_checksums_are_stored_once_every_node_supports_them() -> None:
    """An older node would fail to copy such an object and to store a part of such an upload."""

    async def kept(world: InProcessCluster, algorithm: str) -> dict[str, str]:
        new = NewObjectMetadata()
        record = await world.on(
            1, lambda o, d: o.put("bucket", "k", Summed(algorithm), new, deadline=d)
        )
        return record.checksums

    async def begin(world: InProcessCluster, algorithm: str) -> str:
        new = NewObjectMetadata(checksum_algorithm=algorithm, checksum_type="COMPOSITE")
        upload = await world.on(1, lambda o, d: o.create_upload("bucket", "k", new, deadline=d))
        return upload.checksum_algorithm

    async def scenario() -> None:
        async with InProcessCluster() as world:
            await world.on(1, lambda o, d: o.create_bucket("bucket", "me", deadline=d))
            world.node(3).membership.set_heartbeat_value(LEVEL, CHECKSUMS - 1)
            await world.until(
                lambda: not world.node(1).engine.cluster.supports_feature_level(CHECKSUMS)
            )
            for algorithm in NEW:
                default = {"CRC64NVME": checksum("CRC64NVME", DATA)}
                assert await kept(world, algorithm) == default
                with pytest.raises(CodedError) as refused:
                    await begin(world, algorithm)
                assert refused.value.code == "NotImplemented"
            assert await kept(world, "SHA1") == {"SHA1": checksum("SHA1", DATA)}
            assert await begin(world, "SHA1") == "SHA1"

            world.node(3).membership.set_heartbeat_value(LEVEL, CHECKSUMS)
            await world.until(
                lambda: world.node(1).engine.cluster.supports_feature_level(CHECKSUMS)
            )
            for algorithm in NEW:
                assert await kept(world, algorithm) == {algorithm: checksum(algorithm, DATA)}
                assert await begin(world, algorithm) == algorithm

    run_virtual(scenario())
