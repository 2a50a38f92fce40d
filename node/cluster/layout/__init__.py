"""Changes the cluster's layout: its nodes, drives and erasure sets."""
