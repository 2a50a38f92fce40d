"""The sockets between nodes: gRPC, and plain TCP or TLS on the data ports."""

import os

# gRPC's INFO lines would flood the log. It reads its variables once, at import.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")
# uvloop starts programs, such as the sender of an alert, with fork and exec. Some versions of gRPC restart their
# threads at each fork, which fails calls and can crash the node. No child uses a gRPC that its parent has started.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
