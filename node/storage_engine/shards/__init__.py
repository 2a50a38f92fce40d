"""A drive's shard files: writing, reading and verifying them, and letting them go."""
