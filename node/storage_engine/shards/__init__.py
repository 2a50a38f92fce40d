"""A drive's shard files: writing, reading, verifying and deleting them."""
