"""Builds the HTTP applications of a node: S3 with IAM and STS, the console, and the MinIO admin API.

They listen before cluster bootstrap, so they get the store and the identities as functions that raise NodeNotReady
(503).
"""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING, Protocol

from node.api.iam.api import IamApi
from node.api.iam.local_client import LocalIamClient
from node.api.minio.dispatch import MinioAdminDispatcher
from node.api.s3.app import S3App, SharedPortApi, create_app
from node.app.engine import NodeEngine
from node.app.machine import App
from node.app.node_components import NodeComponents
from node.runtime.guard.memory_budget import MemoryBudget
from node.runtime.observe.log import get_logger
from node.services.identity.openid import IdTokenVerifier
from node.services.identity.openid_login import OpenIdLoginFlow

if TYPE_CHECKING:
    from node.migration.admin import MigrationAdmin


class HttpAppDependencies(NodeComponents, Protocol):
    """The parts of a node that its HTTP applications use."""

    issuers: IdTokenVerifier
    s3: S3App

    @property
    def memory(self) -> MemoryBudget: ...
    def require_engine(self, *, explain: bool = False) -> NodeEngine: ...


def build_console_app(node: HttpAppDependencies, s3: S3App) -> App:
    # Imported here to keep them out of the node's startup time.
    from node.api.console.app import create_console
    from node.api.status.cluster_view import ClusterAdminService

    logins, request = node.settings.openid_logins, node.machine.http.send
    login_flow = OpenIdLoginFlow(logins, node.issuers, request, node.guard, node.clock, node.rng)
    return create_console(
        lambda: node.require_engine().migration.store,
        lambda: node.require_engine(explain=True).identity,
        s3.local_client,
        _build_iam_client(node, login_flow),
        lambda: node.require_engine().data_path.documents,
        ClusterAdminService(node, node.status_exchange),
        cache(partial(_build_migration_admin_api, node, s3)),
        node.metrics.requests,
        node.clock,
        node.rng,
        node.settings,
        node.guard,
        log=get_logger("holdfast.console"),
    )


def _build_iam_client(
    node: HttpAppDependencies, logins: OpenIdLoginFlow | None = None
) -> LocalIamClient:
    proxies = node.settings.trusted_proxies
    return LocalIamClient(
        lambda: node.require_engine().identity, node.issuers, node.clock, proxies, logins
    )


def build_minio_admin_app(node: HttpAppDependencies) -> App:
    # Imported here because they load the admin API's models.
    from node.api.minio.api import MinioAdminApi
    from node.api.minio.body_encryption import BodyCipher
    from node.api.minio.rolling_restart import RollingRestart
    from node.api.minio.types import HandlerDependencies
    from node.api.status.cluster_view import ClusterAdminService

    view, log = ClusterAdminService(node, node.status_exchange), get_logger("holdfast.madmin")
    services = HandlerDependencies(
        get_store=lambda: node.require_engine().migration.store,
        authorizer=_build_iam_client(node),
        view=view,
        restarts=RollingRestart(view, node.clock, log),
        clock=node.clock,
        region=node.settings.region,
        s3=node.s3.local_client,
        is_stopping=lambda: node.shutdown.is_requested,
        minio_compatible=node.settings.minio_compatible,
    )
    return MinioAdminApi(
        services,
        lambda: node.require_engine().identity,
        BodyCipher(node.cpu, node.rng),
        node.guard,
        node.metrics.requests,
        node.clock,
        node.rng,
        log=log,
    )


def build_s3_app(
    node: HttpAppDependencies,
    iam: SharedPortApi,
    minio_admin: App,
    relay: SharedPortApi | None = None,
) -> S3App:
    return create_app(
        lambda: node.require_engine().migration.store,
        lambda: node.require_engine().identity,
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


def build_iam_api(node: HttpAppDependencies) -> IamApi:
    return IamApi(
        lambda: node.require_engine().identity,
        node.issuers,
        node.guard,
        node.metrics.requests,
        node.clock,
        node.rng,
        trusted_proxies=node.settings.trusted_proxies,
        minio_compatible=node.settings.minio_compatible,
        cors_origins=node.settings.cors_origins,
        log=get_logger("holdfast.query"),
    )


def _build_migration_admin_api(node: HttpAppDependencies, s3: S3App) -> MigrationAdmin:
    engine = node.require_engine()
    from node.migration.admin import MigrationAdmin  # loads the admin API's models

    migration = engine.migration
    return MigrationAdmin(
        engine.objects,
        migration.job_store,
        migration.sources,
        s3.services,
        engine.pools.nodes_below_feature_level,
        node.clock,
        create_key=migration.create_key,
        wake=migration.worker.wake,
    )
