"""Adapters to the operating system: clocks, threads, shared memory, drive processes, gRPC, HTTP and TLS.

The protocols in `interfaces` let the simulation replace them.
"""

import os

# gRPC's INFO lines would flood the log. It reads this variable once, at import.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
