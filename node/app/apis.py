"""Builds the HTTP applications of a node: S3 with IAM and STS, the console, and the MinIO admin API.

They listen before cluster bootstrap, so they get the store and the identities as functions that raise NotReady (503).
"""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING, Protocol

from node.app.engine import Engine
from node.app.host import Host
from node.app.machine import App
from node.guard.memory_budget import MemoryBudget
from node.iam_api.api import QueryApi
from node.iam_api.local_client import LocalIamClient
from node.identity.openid import TokenVerifier
from node.identity.openid_login import CodeFlow
from node.minio_admin.dispatch import MinioAdminDispatcher
from node.observe.log import get_logger
from node.s3.app import CohostedApi, S3App, create_app

if TYPE_CHECKING:
    from node.migration.admin import Migrations


class ApiHost(Host, Protocol):
    """The parts of a node that its HTTP applications use."""

    issuers: TokenVerifier

    @property
    def memory(self) -> MemoryBudget: ...
    def ready_engine(self, *, explain: bool = False) -> Engine: ...


def build_console(node: ApiHost, s3: S3App) -> App:
    # Imported here to keep them out of the node's startup time.
    from node.console.app import create_console
    from node.status.cluster_view import ClusterView

    logins, request = node.settings.openid_logins, node.machine.request
    return create_console(
        lambda: node.ready_engine().migration.store,
        lambda: node.ready_engine(explain=True).identity,
        s3.local_client,
        _iam_client(
            node, CodeFlow(logins, node.issuers, request, node.guard, node.clock, node.rng)
        ),
        lambda: node.ready_engine().data_path.documents,
        ClusterView(node, node.facts),
        cache(partial(_migrations, node, s3)),
        node.metrics.requests,
        node.clock,
        node.rng,
        node.settings,
        node.guard,
        log=get_logger("holdfast.console"),
    )


def _iam_client(node: ApiHost, logins: CodeFlow | None = None) -> LocalIamClient:
    proxies = node.settings.trusted_proxies
    return LocalIamClient(
        lambda: node.ready_engine().identity, node.issuers, node.clock, proxies, logins
    )


def build_minio_admin(node: ApiHost) -> App:
    # Imported here because they load the admin API's models.
    from node.minio_admin.api import MinioAdminApi
    from node.minio_admin.body_encryption import BodyCipher
    from node.minio_admin.rolling_restart import RollingRestart
    from node.minio_admin.types import Services
    from node.status.cluster_view import ClusterView

    view, log = ClusterView(node, node.facts), get_logger("holdfast.madmin")
    services = Services(
        get_store=lambda: node.ready_engine().migration.store,
        authorizer=_iam_client(node),
        view=view,
        restarts=RollingRestart(view, node.clock, log),
        clock=node.clock,
        region=node.settings.region,
    )
    return MinioAdminApi(
        services,
        lambda: node.ready_engine().identity,
        BodyCipher(node.cpu, node.rng),
        node.guard,
        node.metrics.requests,
        node.clock,
        node.rng,
        log=log,
    )


def build_s3(
    node: ApiHost, iam: CohostedApi, minio_admin: App, relay: CohostedApi | None = None
) -> S3App:
    return create_app(
        lambda: node.ready_engine().migration.store,
        lambda: node.ready_engine().identity,
        node.metrics.requests,
        node.clock,
        node.rng,
        node.settings,
        node.health,
        node.guard,
        log=get_logger("holdfast.s3"),
        trace=node.trace,
        request_bytes=node.memory.request_bytes,
        query=iam,
        madmin=MinioAdminDispatcher(minio_admin),
        relay=relay,
    )


def build_iam_api(node: ApiHost) -> QueryApi:
    return QueryApi(
        lambda: node.ready_engine().identity,
        node.issuers,
        node.guard,
        node.metrics.requests,
        node.clock,
        node.rng,
        trusted_proxies=node.settings.trusted_proxies,
        log=get_logger("holdfast.query"),
    )


def _migrations(node: ApiHost, s3: S3App) -> Migrations:
    engine = node.ready_engine()
    from node.migration.admin import Migrations  # loads the admin API's models

    migration = engine.migration
    return Migrations(
        engine.objects,
        migration.job_store,
        migration.sources,
        s3.services,
        engine.pools.below,
        node.clock,
        create_key=migration.create_key,
        wake=migration.worker.wake,
    )
