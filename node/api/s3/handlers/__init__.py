"""Handlers for S3 operations. node.api.s3.operations maps requests to them."""
