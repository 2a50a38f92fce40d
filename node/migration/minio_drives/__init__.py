"""Takes over the drives of a stopped single-node MinIO: they are one more source of a migration (decision 0060).

Holdfast's own drive is a hidden folder in each of them. The "original" of an object is MinIO's files for it.
"""
