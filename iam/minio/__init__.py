"""Evaluates IAM policies by MinIO's rules. A policy document selects these rules with `"Dialect": "MinIO"`.

MinIO's policies look like those of AWS and mean something else, in ways that no AWS policy can express. So they are
stored as they were written and evaluated by MinIO's rules. tests/interop/test_minio_rights.py compares those rules
with a real MinIO; they were found by observing that server.
"""
