"""Cluster metadata, stored as small objects in the system bucket."""
