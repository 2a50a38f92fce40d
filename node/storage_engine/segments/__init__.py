"""Keeps a drive's segment files consistent and free of garbage (docs/decisions/0031-segment-files.md).

Operations append, read and release shards through node.storage_engine.catalog.segment_store. This package has the rest:

- recovery: the check of the bytes beyond the synced mark, when the drive opens
- maintenance, worker: the choice, pace and thread of background work
- compaction, holes, conversion, audit: that work
- copier, entries: moving shards, and changing the entries that own them
"""
