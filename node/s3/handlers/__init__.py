"""Handlers for S3 operations. node.s3.operations maps requests to them."""
