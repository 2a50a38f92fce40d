"""Builds the link between a primary and its standby. Only a main process uses it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from node.app.core import ProcessCore
from node.base.config.feature_levels import STANDBY
from node.base.model.operation_pairs import Operation, State, require_allowed
from node.runtime.observe.log import get_logger
from node.services.documents.store import DocumentStore
from node.services.identity.service import IdentityService
from node.services.jobs.job import JobHandle
from node.services.objects.store import ObjectStore
from node.services.standby.change_log import ChangeReader
from node.services.standby.control import StandbyControl
from node.services.standby.coverage import describe_store
from node.services.standby.documents import LinkDocuments
from node.services.standby.follow_job import FollowJob
from node.services.standby.follower import FollowerServices
from node.services.standby.identities import IdentityCopier, IdentitySource
from node.services.standby.key_source import LocalData
from node.services.standby.link_transport import HttpTransport, LinkEndpoint
from node.services.standby.peer import Peer
from node.services.standby.responder import Responder
from node.services.standby.token import list_own_urls
from node.services.standby.unsent import UnsentStore
from node.services.standby.watch import LinkWatch


@dataclass(frozen=True, slots=True)
class Standby:
    control: StandbyControl
    endpoint: LinkEndpoint
    watch: LinkWatch
    follow_job: FollowJob
    close: Callable[[], None]


def build_standby(
    core: ProcessCore,
    objects: ObjectStore,
    documents: DocumentStore,
    identity: IdentityService,
    job: JobHandle,
) -> Standby:
    cluster, clock, links = objects.cluster, core.clock, identity.standby_link
    transport = HttpTransport(links, cluster.cluster_id, core.machine.http.send, clock)
    log = get_logger("holdfast.standby")
    peer = Peer(links, transport, cluster.cluster_id.hex(), cluster.trusted_clock.latest_s, log)
    services = FollowerServices(
        peer=peer,
        documents=LinkDocuments(documents),
        objects=objects,
        identities=IdentityCopier(identity, clock),
        unsent=UnsentStore(objects, documents),
        changes=ChangeReader(documents, objects.lister, clock),
        describe_store=partial(describe_store, core.settings),
        job=job,
        clock=clock,
    )
    watch = LinkWatch(cluster, peer, services.documents, services.unsent)
    responder = Responder(
        peer,
        watch,
        services.documents,
        services.changes,
        LocalData(objects),
        IdentitySource(identity),
        objects.buckets,
        services.describe_store,
    )

    def list_urls() -> tuple[str, ...]:
        peers, certificates = core.peer_table.peers, core.machine.certificates
        return list_own_urls(core.settings, cluster.topology, peers, certificates)

    def require_finalized() -> None:
        if not (
            cluster.is_upgrade_finalized
            and cluster.topology.has_layout
            and cluster.supports_feature_level(STANDBY)
        ):
            require_allowed(Operation.STANDBY, State.UNFINALIZED_UPGRADE)

    return Standby(
        control=StandbyControl(services, watch, core.rng, list_urls, require_finalized),
        endpoint=LinkEndpoint(links, responder.handle_call, cluster.cluster_id, clock),
        watch=watch,
        follow_job=FollowJob(services, cluster.is_leader),
        close=transport.close,
    )
