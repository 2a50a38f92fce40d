"""The metrics and health checks that the S3 layer uses, as protocols. node.observe implements them."""

from __future__ import annotations
