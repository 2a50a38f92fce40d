"""The dependencies shared by all admin API routes and console pages."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from fastapi import Request

from node.api.admin.interfaces import (
    BucketAdmin,
    ClusterAdmin,
    ClusterView,
    IdentityAccess,
    MigrationControl,
)
from node.api.admin.revoked_sessions import RevokedSessions
from node.api.iam.local_client import LocalIamClient
from node.api.s3.local_client import LocalS3Client
from node.base.config.settings import Settings
from node.base.model.copy_coverage import OtherStores
from node.runtime.interfaces import Clock, Rng
from node.services.identity.login_throttle import LoginThrottle

DEADLINE = "holdfast.deadline"  # ASGI scope key, set by the console's middleware
# ASGI scope key of a long request: an ExitStack that is closed after the response was sent.
TRANSFER = "holdfast.transfer"


@dataclass(frozen=True, kw_only=True)
class RouteServices:
    get_store: Callable[[], BucketAdmin]  # the getters raise Unavailable until the node is ready
    get_identity: Callable[[], IdentityAccess]
    data: LocalS3Client
    authorizer: LocalIamClient
    revoked_sessions: RevokedSessions
    admin: ClusterAdmin
    get_migrations: Callable[[], MigrationControl]
    clock: Clock
    rng: Rng
    settings: Settings
    log: Any
    throttle: LoginThrottle = field(default_factory=LoginThrottle)

    @property
    def view(self) -> ClusterView:
        return self.admin.view

    @property
    def store(self) -> BucketAdmin:
        return self.get_store()

    @property
    def identity(self) -> IdentityAccess:
        return self.get_identity()

    @property
    def migrations(self) -> MigrationControl:
        return self.get_migrations()

    def describe_other_stores(self) -> OtherStores:
        link = self.view.standby_status()
        has_standby = link is not None and link.lag_s is not None and not link.stopped
        return OtherStores(self.admin.replication_targets.list_own_targets(), has_standby)


def get_request_deadline(request: Request) -> float:
    """Returns the request's deadline on the monotonic clock."""
    found: float = request.scope[DEADLINE]
    return found
