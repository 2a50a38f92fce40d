"""Collects status from this node and its peers, and implements the cluster operations of the admin API."""
