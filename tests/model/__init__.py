"""Explicit-state models of the commit protocol, key relocation and the rollback check, and their tests."""
