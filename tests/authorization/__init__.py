"""Compares a real node's authorization decisions with an independent evaluator, on generated policies.

The evaluator (`reference.py`) follows AWS's documentation and docs/operate/security.md. To keep it independent, settle
a disagreement from those documents, never from the code in `iam/` or `node/api/s3/authorization/`.
"""
