"""Builds the components that a node needs for bucket migrations."""

from __future__ import annotations

from node.base.config.drive_reserve import DriveReserve
from node.migration.cleanup import MigrationCleanup
from node.migration.copier import CreateKey, VersionCopier
from node.migration.copy_back import ReverseCopier, WriteBack
from node.migration.importer import VersionImporter
from node.migration.job_store import JobStore
from node.migration.key_scanner import KeyScanner
from node.migration.listing_check import ListingChecker
from node.migration.minio_drives.drives import MinioDrives
from node.migration.minio_drives.free_space import FreeSpace
from node.migration.on_demand_copy import OnDemandCopier
from node.migration.read_through import ReadThroughStore
from node.migration.source_factory import SourceFactory
from node.migration.task_runner import TaskRunner
from node.migration.verifier import CopyVerifier
from node.migration.worker import MigrationWorker
from node.runtime.observe.log import get_logger
from node.services.documents.store import DocumentStore
from node.services.jobs.job import JobHandle
from node.services.objects.store import ObjectStore
from node.services.remote_s3.client import RemoteTargets


class MigrationService:
    """Holds the object store that clients use (`store`), and builds the background job for the main process."""

    def __init__(
        self,
        objects: ObjectStore,
        documents: DocumentStore,
        endpoints: RemoteTargets,
        drives: MinioDrives,
        create_key: CreateKey,
    ) -> None:
        clock = objects.cluster.clock
        self._objects, self.create_key = objects, create_key
        self.sources = SourceFactory(endpoints, drives)
        self.job_store = JobStore(documents, objects.lister)
        self.importer = VersionImporter(objects, self.job_store)
        self._copier = VersionCopier(objects, self.importer, objects.uploads, create_key, clock)
        self._scanner = KeyScanner(objects, self.job_store, clock)
        fetcher = OnDemandCopier(objects, self.job_store, self.sources, self._scanner, self._copier)
        self._log = get_logger("holdfast.migration")
        self._cleanup = MigrationCleanup(objects, self.job_store, drives, clock, self._log)
        self.store = ReadThroughStore(
            objects, self.job_store, self.importer, fetcher, self._cleanup
        )

    def build_worker(
        self, write_back: WriteBack, job: JobHandle, reserve: DriveReserve
    ) -> MigrationWorker:
        objects, clock = self._objects, self._objects.cluster.clock
        verifier = CopyVerifier(objects, self.job_store, clock)
        copy_back = ReverseCopier(objects, self.job_store, write_back, clock)
        space = FreeSpace(objects.cluster, self.sources.drives, reserve)
        return MigrationWorker(
            objects.cluster,
            objects,
            self.job_store,
            self.sources,
            self._scanner,
            TaskRunner(objects, self._copier, verifier, copy_back, space, clock),
            ListingChecker(objects, self.job_store, clock),
            self._cleanup,
            job,
            self._log,
        )
