"""Benchmarks that measure the CPU time, latency and memory of a local cluster. They report and assert nothing."""
