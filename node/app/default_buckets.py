"""Creates the buckets of HOLDFAST_DEFAULT_BUCKETS that are missing when a node starts."""

from __future__ import annotations

import json
import math
from collections import deque
from contextlib import suppress

from iam.entities import ROOT
from node.api.s3.authorization.principal_ids import POLICY
from node.app.core import ProcessCore
from node.app.engine import NodeEngine
from node.base.errors import (
    BucketAlreadyExists,
    ClientError,
    HoldfastError,
    NoSuchBucket,
    Unavailable,
)
from node.base.model.anonymous_access import OBJECT_ACTIONS, replace_grants
from node.base.model.names import check_bucket_name

_ATTEMPT_S = 10.0
_FIRST_RETRY_S, _LAST_RETRY_S = 0.05, 30.0


class DefaultBuckets:
    """A single node keeps clients waiting for the buckets, while `not_ready_reason` is set.

    A node of a cluster does not, because its peers may need it before any bucket can be written.
    """

    def __init__(self, core: ProcessCore) -> None:
        self._core = core
        self._pending = deque(core.settings.default_buckets)
        is_awaited = self._pending and len(core.node_names) == 1
        self.not_ready_reason = "creating the default buckets" if is_awaited else ""

    async def create_before_serving(self, engine: NodeEngine) -> None:
        """Gives up soon, so that a node that cannot write still serves reads. `create` then does the rest."""
        if self.not_ready_reason:
            await self.create(engine, until=self._core.clock.monotonic() + _ATTEMPT_S)
            self.not_ready_reason = ""

    async def create(self, engine: NodeEngine, until: float = math.inf) -> None:
        clock, log, pause_s = self._core.clock, self._core.log, _FIRST_RETRY_S
        while self._pending and (now := clock.monotonic()) < until:
            name, permission = self._pending[0]
            deadline = min(now + _ATTEMPT_S, until)
            try:
                await self._create_if_missing(engine, name, permission, deadline)
            except ClientError as error:
                log.warning("default bucket not created", bucket=name, reason=str(error))
            except HoldfastError as error:
                if pause_s == _LAST_RETRY_S:
                    log.warning("default bucket not created yet", bucket=name, reason=str(error))
                await clock.sleep(min(pause_s, max(0.0, until - clock.monotonic())))
                pause_s = min(pause_s * 1.5, _LAST_RETRY_S)
                continue
            self._pending.popleft()

    async def _create_if_missing(
        self, engine: NodeEngine, name: str, permission: str, deadline: float
    ) -> None:
        """The policy is written with the bucket, so no later start can publish a bucket that was made private."""
        check_bucket_name(name)
        with suppress(NoSuchBucket):
            await engine.objects.head_bucket(name, deadline=deadline)
            return
        if not engine.identity.ready:  # they record whether this store is a standby
            raise Unavailable("the identities are not loaded")
        await engine.write_gate.admit(deadline)
        settings = {}
        if permission not in OBJECT_ACTIONS:
            reason = f"{permission!r} is not one of {', '.join(OBJECT_ACTIONS)}"
            self._core.log.warning("default bucket stays private", bucket=name, reason=reason)
        elif statements := replace_grants([], name, "", permission):
            settings[POLICY] = json.dumps({"Version": "2012-10-17", "Statement": statements})
        with suppress(BucketAlreadyExists):  # another node was faster
            await engine.objects.create_bucket(
                name, ROOT.owner, settings=settings, deadline=deadline
            )
            self._core.log.info("default bucket created", bucket=name, is_public=bool(settings))
