"""Cluster state: bootstrap, topology, pools, membership and failure detection, lock servers and the rollback check."""
