"""The object data path: erasure-codes bodies into shards, streams them to and from drives, and decodes them.

A row is one shard's block of a stripe, a frame is a block with its checksum, and a slab is a shared-memory buffer.
"""
