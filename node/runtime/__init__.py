"""Adapters to the operating system: clocks, threads, shared memory, drive processes, gRPC, HTTP and TLS.

The protocols in `interfaces` let the simulation replace them.
"""
