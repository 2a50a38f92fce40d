"""Keeps the former import path of `iam.strict_validation.parse_submitted_policy` working."""

from iam.strict_validation import parse_new

__all__ = ["parse_new"]
