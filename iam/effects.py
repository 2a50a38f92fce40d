"""Re-exports `parse_new` from its former location, for backward compatibility."""

from iam.new_policies import parse_new

__all__ = ["parse_new"]
