"""Handlers for IAM and STS actions, one module per resource type."""
