"""The server side of node-to-node RPC: authentication, dispatch, storage handlers and identity broadcasts."""
