"""Re-exports `parse_new` from its former location, for backward compatibility."""

from iam.strict_validation import parse_new

__all__ = ["parse_new"]
