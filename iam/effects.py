"""Former name of `iam.new_policies`, kept for code that imports it."""

from iam.new_policies import parse_new

__all__ = ["parse_new"]
