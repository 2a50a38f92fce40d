"""Keeps the trusted clock (node.runtime.trusted_clock) of the cluster. Only the main process runs this code."""
