"""Redundancy scans, which count the shards of every object."""
