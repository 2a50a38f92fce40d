"""Injects faults into a test cluster and checks its guarantees, using only the cluster's public interfaces.

`environments` and `lab` start clusters, `injector` applies faults, `ledger` and `upload` are clients that verify
acknowledged writes, and `cluster_probe` reads health and metrics. Cluster tests and benchmarks use the same modules.
"""
