"""The storage engine, which keeps one drive's metadata and shards and runs in a separate process per drive.

The node sends drive operations (node.base.protocol.drive_ops) over a socket and passes bulk data in shared memory.
Metadata is stored in a RocksDB catalog, small shards in shared segment files, and larger shards in their own files.
Operations that arrive together form one atomic batch, and a write is acknowledged only after the sync that covers it.

- server, multi_worker_server: the request loop, for a node without and with workers
- drive_opening: locking a drive, opening its catalog, and the checks after a crash
- slot_stores, slot_list, slot_record, drive_reset: which slots a drive holds, and their creation and removal
- slot_guard, closed_catalog: the check before a removed slot is deleted
- drive_resources, drive_health: what the slots share, and their common health check
- store: an open slot, which routes each operation to catalog/ or shards/
- catalog/: the commit protocol's registers, scans, repair queue, usage counters and index of the segments
- segment_files, segments/: the segment files, their recovery after a crash, and their compaction
- shards/: writing, reading, verifying and deleting shard files
- salvage/: the journal of a drive without parity, and the recovery of its catalog
- layout: the drive's directory, format.json and free space
- write_throttle: keeps the writes to a nearly full drive within its reserve
- format_copy, drive_folder: the repair of format.json, and the detection of a swapped folder
- ack_record, sync_failure_recovery: detection of lost writes after a failed sync
- message_reader, reply_sender, worker_handoff, vectored_io, errors: socket framing, system calls and errors

A PUT goes through DriveServer.handle_batch, DriveStore.run_catalog_op, KeyOps.commit and
DriveStore.write_batch_and_route_replies. A large object's shard file is written first, through DriveStore.start_file_op
and ShardFiles. node.runtime.drive_process is the entry point.
"""
