"""Bucket-level services: configuration, listings, usage, quotas and access logs."""
