"""The handler of each drive operation that needs only the catalog."""

from __future__ import annotations

from collections.abc import Callable

from node.base.protocol import drive_ops
from node.storage_engine.catalog.batched_ops import OpResult
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.key_ops import KeyOps
from node.storage_engine.catalog.rebuild_ops import RebuildOps
from node.storage_engine.catalog.repair_ops import RepairOps
from node.storage_engine.catalog.repair_pages import RepairPageReader
from node.storage_engine.catalog.scans import ScanOps
from node.storage_engine.catalog.scrub import ScrubOps
from node.storage_engine.catalog.tombstone_ops import TombstoneOps
from node.storage_engine.folder_files import FreeSpace


def build_catalog_handlers(
    catalog: Catalog, space: FreeSpace, monotonic: Callable[[], float]
) -> dict[type, Callable[..., OpResult]]:
    keys = KeyOps(catalog, space, monotonic)
    tombstones = TombstoneOps(catalog, keys, monotonic)
    scans, scrubs, rebuild = ScanOps(catalog), ScrubOps(catalog), RebuildOps(catalog)
    return {
        drive_ops.Read: keys.read,
        drive_ops.Fence: keys.fence,
        drive_ops.Commit: keys.commit,
        drive_ops.CommitCopy: keys.commit,
        drive_ops.MarkCommitted: keys.mark_committed,
        drive_ops.Discard: keys.discard_aborted_write,
        drive_ops.Repair: keys.repair,
        drive_ops.BucketFence: keys.fence_bucket,
        drive_ops.AdoptView: rebuild.adopt_view,
        drive_ops.ReadRepairPage: RepairPageReader(catalog).read_page,
        drive_ops.LoadRebuildCheckpoint: rebuild.load_checkpoint,
        drive_ops.SaveRebuildCheckpoint: rebuild.save_checkpoint,
        drive_ops.EnableSegments: keys.enable_segments,
        drive_ops.RestoreFence: keys.restore_fence,
        drive_ops.MarkRepaired: keys.mark_repaired,
        drive_ops.EnqueueRepair: keys.enqueue_repair,
        drive_ops.Scan: scans.list_objects,
        drive_ops.ListEntries: scans.list_catalog_entries,
        drive_ops.ReadEntries: scans.read_catalog_entries,
        drive_ops.MarkAllRepaired: keys.mark_all_repaired,
        **RepairOps(catalog).list_handlers(),
        drive_ops.ListTombstones: scans.list_tombstones,
        drive_ops.CheckTombstoneAges: tombstones.check_ages,
        drive_ops.PurgeTombstones: tombstones.purge,
        drive_ops.Scrub: scrubs.scrub_next_keys,
        drive_ops.SaveScrubState: scrubs.save_progress,
        drive_ops.FinishRebuild: rebuild.finish_rebuild,
        drive_ops.ScanBuckets: catalog.bucket_index.scan_buckets,
        drive_ops.ReadUsage: catalog.usage.read_usage,
        drive_ops.ReadKeyChecksum: catalog.usage.read_key_checksum,
        drive_ops.Recount: catalog.usage.recount,
    }
