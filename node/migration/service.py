"""Builds the components that a node needs for bucket migrations."""

from __future__ import annotations

from node.buckets.system_documents import Documents
from node.buckets.throttle import Throttle
from node.migration.cleanup import Cleanup
from node.migration.copier import Copier, CreateKey
from node.migration.copy_back import CopyBack, WriteBack
from node.migration.cross_check import CrossCheck
from node.migration.fetcher import Fetcher
from node.migration.importer import Importer
from node.migration.job_store import JobStore
from node.migration.key_scanner import KeyScanner
from node.migration.read_through import ReadThrough
from node.migration.source import SourceBucketFactory
from node.migration.tasks import TaskRunner
from node.migration.verifier import Verifier
from node.migration.worker import MigrationWorker
from node.objects.store import ObjectStore
from node.observe.log import Log
from node.remote_s3.client import Endpoints


class MigrationService:
    """Holds the background job (`worker`) and the object store that clients use (`store`)."""

    def __init__(
        self,
        objects: ObjectStore,
        documents: Documents,
        write_back: WriteBack,
        endpoints: Endpoints,
        throttle: Throttle,
        log: Log,
        create_key: CreateKey,
    ) -> None:
        deps = objects.deps
        cluster, lister = deps.cluster, deps.lister
        clock = cluster.clock
        self.create_key = create_key
        self.sources = SourceBucketFactory(endpoints, clock)
        self.job_store = JobStore(documents, lister)
        self.importer = Importer(deps)
        copier = Copier(objects, self.importer, deps.uploads, create_key, clock)
        scanner = KeyScanner(objects, self.job_store, clock)
        fetcher = Fetcher(cluster, deps.buckets, self.job_store, self.sources, scanner, copier)
        self.store = ReadThrough(objects, self.job_store, self.importer, fetcher)
        self.worker = MigrationWorker(
            cluster,
            objects,
            self.job_store,
            self.sources,
            scanner,
            TaskRunner(
                objects,
                copier,
                Verifier(objects, self.job_store, clock),
                CopyBack(objects, self.job_store, write_back, clock),
                clock,
            ),
            CrossCheck(objects, self.job_store, clock),
            Cleanup(objects, self.job_store, lister, clock),
            throttle,
            log,
        )
