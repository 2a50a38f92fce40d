"""Live migration of buckets from another S3 server (`holdfast migrate`): copy, read-through, verify, copy back.

"Source" and "there" refer to the remote bucket, and "here" to this cluster.
"""
