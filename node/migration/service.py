"""Builds the components that a node needs for bucket migrations."""

from __future__ import annotations

from node.migration.cleanup import MigrationCleanup
from node.migration.copier import CreateKey, VersionCopier
from node.migration.copy_back import ReverseCopier, WriteBack
from node.migration.importer import VersionImporter
from node.migration.job_store import JobStore
from node.migration.key_scanner import KeyScanner
from node.migration.listing_check import ListingChecker
from node.migration.on_demand_copy import OnDemandCopier
from node.migration.read_through import ReadThroughStore
from node.migration.source import SourceBucketFactory
from node.migration.task_runner import TaskRunner
from node.migration.verifier import CopyVerifier
from node.migration.worker import MigrationWorker
from node.runtime.observe.log import Log
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import RemoteTargets


class MigrationService:
    """Holds the background job (`worker`) and the object store that clients use (`store`)."""

    def __init__(
        self,
        objects: ObjectStore,
        documents: DocumentStore,
        write_back: WriteBack,
        endpoints: RemoteTargets,
        job: JobHandle,
        log: Log,
        create_key: CreateKey,
    ) -> None:
        cluster, lister = objects.cluster, objects.lister
        clock = cluster.clock
        self.create_key = create_key
        self.sources = SourceBucketFactory(endpoints)
        self.job_store = JobStore(documents, lister)
        self.importer = VersionImporter(objects, self.job_store)
        copier = VersionCopier(objects, self.importer, objects.uploads, create_key, clock)
        scanner = KeyScanner(objects, self.job_store, clock)
        fetcher = OnDemandCopier(
            cluster, objects.buckets, self.job_store, self.sources, scanner, copier
        )
        self.store = ReadThroughStore(objects, self.job_store, self.importer, fetcher)
        verifier = CopyVerifier(objects, self.job_store, clock)
        copy_back = ReverseCopier(objects, self.job_store, write_back, clock)
        self.worker = MigrationWorker(
            cluster,
            objects,
            self.job_store,
            self.sources,
            scanner,
            TaskRunner(objects, copier, verifier, copy_back, clock),
            ListingChecker(objects, self.job_store, clock),
            MigrationCleanup(objects, self.job_store, lister, clock),
            job,
            log,
        )
