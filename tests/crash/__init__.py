"""Crash tests: they cut the power at every step of a request and check the cluster afterwards."""
