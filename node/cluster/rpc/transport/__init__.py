"""The sockets between nodes: gRPC, and plain TCP or TLS on the data ports."""

import os

# gRPC's INFO lines would flood the log. It reads this variable once, at import.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
