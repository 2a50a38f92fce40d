"""Adapters to the operating system: clocks, threads, shared memory, drive processes, gRPC, HTTP and TLS.

The interfaces in `ports` let the simulation replace them.
"""
