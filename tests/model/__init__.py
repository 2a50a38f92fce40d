"""Explicit-state models of the commit protocol, key relocation, the rollback check, rebuild and the repair queue."""
