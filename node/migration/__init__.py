"""Live migration of buckets from another S3 server (`holdfast migrate`): copy, read-through, verify, copy back.

"Source" and "there" refer to the remote bucket, and "here" to this cluster. A "loss" is a setting or attribute that
cannot be migrated. "Protection" is Object Lock state, and "annotations" are a record's system metadata. An "id suffix"
is the part of a version id after its timestamp.
"""
