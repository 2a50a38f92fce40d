"""The client side of node-to-node RPC and its shared parts: methods, authentication, links, streams and errors."""
