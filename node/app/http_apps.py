"""Builds the HTTP applications of a node: S3 with IAM and STS, the console, and the MinIO admin API.

They listen before cluster bootstrap, so they get the store and the identities as functions that raise NodeNotReady
(503).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING

from node.api.console.lazy_loading import LazyConsole
from node.api.iam.api import IamApi
from node.api.iam.local_client import LocalIamClient
from node.api.minio.bucket_metrics import BucketSeries
from node.api.minio.dispatch import MinioAdminDispatcher
from node.api.s3.app import S3App, SharedPortApi, create_app
from node.api.s3.link_route import LinkRoute
from node.app.admin.local_admin import LocalAdmin
from node.app.core import NodeNotReady, ProcessCore
from node.app.engine import NodeEngine
from node.app.machine import App
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.runtime.observe.health import HealthChecks
from node.runtime.observe.log import get_logger
from node.services.identity.openid import IdTokenVerifier
from node.services.identity.openid_login import OpenIdLoginFlow

if TYPE_CHECKING:
    from node.migration.admin import MigrationAdmin

CONSOLE_LOAD_S = 30.0  # delay before the console is loaded without a request
_START_WAIT_S, _START_POLL_S = 5.0, 0.05  # a command waits 10 s for its response


def build_s3_app(
    core: ProcessCore,
    get_engine: Callable[[], NodeEngine],
    iam: SharedPortApi,
    minio_admin: App,
    health: HealthChecks | App,
) -> S3App:
    return create_app(
        lambda: get_engine().migration.store,
        lambda: get_engine().identity,
        core.metrics.requests,
        core.clock,
        core.rng,
        core.settings,
        health,
        core.guard,
        log=get_logger("holdfast.s3"),
        trace=core.trace,
        request_bytes=core.memory.request_bytes,
        query=iam,
        madmin=MinioAdminDispatcher(minio_admin),
        write_gate=lambda: get_engine().write_gate,
    )


class HttpApps:
    """The applications of the main process."""

    def __init__(
        self, node: NodeStatusSource, exchange: StatusExchange, local_admin: LocalAdmin
    ) -> None:
        self._node, self._exchange, core = node, exchange, node.core
        self._local_admin = local_admin
        self._get_identity = lambda: self._require_engine().identity
        self._issuers = IdTokenVerifier(
            core.machine.http.get, core.guard, core.clock, core.machine.http.send
        )
        iam = IamApi(
            self._get_identity,
            self._issuers,
            core.guard,
            core.metrics.requests,
            core.clock,
            core.rng,
            trusted_proxies=core.settings.trusted_proxies,
            minio_compatible=core.settings.minio_compatible,
            cors_origins=core.settings.cors_origins,
            log=get_logger("holdfast.query"),
        )
        self._minio_admin = LazyConsole(self._build_minio_admin, core.cpu)
        self.s3 = build_s3_app(core, self._require_engine, iam, self._minio_admin, node.health)
        self.s3.standby_link = LinkRoute(lambda: self._require_engine().standby.endpoint)
        self.s3.render_bucket_series = BucketSeries(
            lambda: node.require_engine().migration.store,
            self._get_identity,
            self._build_iam_client(),
            core.metrics.buckets,
            core.clock,
            is_public=core.settings.public_bucket_metrics,
        ).render
        self.console = LazyConsole(self.build_console, core.cpu, self._wait_while_starting)

    def _require_engine(self, *, explain: bool = False) -> NodeEngine:
        if reason := self._node.preparing_reason:
            raise NodeNotReady(f"the node is {reason if explain else 'starting'}")
        return self._node.require_engine(explain=explain)

    async def _wait_while_starting(self) -> None:
        """A starting node logs commands for its damaged drives before it can authenticate them."""
        node, clock = self._node, self._node.core.clock
        until = clock.monotonic() + _START_WAIT_S
        while not (node.engine or node.formation.bootstrap.blockers) and clock.monotonic() < until:
            await clock.sleep(_START_POLL_S)

    async def preload_after_delay(self) -> None:
        await self._node.core.clock.sleep(CONSOLE_LOAD_S)
        try:
            await self.console.load_app()
            await self._minio_admin.load_app()
        except (OSError, ImportError) as error:  # program files are unreadable; S3 keeps running
            self._node.core.log.error("console failed to load", reason=str(error))

    def build_console(self) -> App:
        # Imported here to keep them out of the node's startup time.
        from node.api.console.app import create_console
        from node.app.admin.cluster_admin import build_cluster_admin

        node, core = self._node, self._node.core
        logins, request = core.settings.openid_logins, core.machine.http.send
        login_flow = OpenIdLoginFlow(
            logins,
            self._issuers,
            request,
            core.guard,
            core.clock,
            core.rng,
            core.settings.openid_providers,
        )
        return create_console(
            lambda: node.require_engine().migration.store,
            lambda: self._require_engine(explain=True).identity,
            self.s3.local_client,
            self._build_iam_client(login_flow),
            lambda: node.require_engine().data_path.documents,
            build_cluster_admin(node, self._exchange, self._local_admin),
            cache(self._build_migration_admin_api),
            core.metrics.requests,
            core.clock,
            core.rng,
            core.settings,
            core.guard,
            log=get_logger("holdfast.console"),
        )

    def _build_iam_client(self, logins: OpenIdLoginFlow | None = None) -> LocalIamClient:
        clock, proxies = self._node.core.clock, self._node.core.settings.trusted_proxies
        return LocalIamClient(self._get_identity, self._issuers, clock, proxies, logins)

    def _build_minio_admin(self) -> App:
        # Imported here because they load the admin API's models.
        from node.api.minio.api import MinioAdminApi
        from node.api.minio.body_encryption import BodyCipher
        from node.api.minio.rolling_restart import RollingRestart
        from node.api.minio.types import HandlerDependencies
        from node.app.admin.cluster_admin import build_cluster_admin

        node, core = self._node, self._node.core
        admin = build_cluster_admin(node, self._exchange, self._local_admin)
        log = get_logger("holdfast.madmin")
        services = HandlerDependencies(
            get_store=lambda: node.require_engine().migration.store,
            authorizer=self._build_iam_client(),
            view=admin.view,
            monitoring=admin.monitoring,
            restarts=RollingRestart(admin.view, admin.nodes, core.clock, log),
            clock=core.clock,
            region=core.settings.region,
            s3=self.s3.local_client,
            is_stopping=lambda: node.shutdown.is_requested,
            minio_compatible=core.settings.minio_compatible,
        )
        return MinioAdminApi(
            services,
            self._get_identity,
            BodyCipher(core.cpu, core.rng),
            core.guard,
            core.metrics.requests,
            core.clock,
            core.rng,
            log=log,
        )

    def _build_migration_admin_api(self) -> MigrationAdmin:
        engine = self._node.require_engine()
        from node.migration.admin import MigrationAdmin  # loads the admin API's models

        migration, maintenance = engine.migration, self._node.maintenance
        assert maintenance is not None  # set together with the engine
        return MigrationAdmin(
            engine.objects,
            migration.job_store,
            migration.sources,
            self.s3.services,
            engine.nodes_below_feature_level,
            engine.cluster.clock,
            create_key=migration.create_key,
            worker=maintenance.migration,
        )
