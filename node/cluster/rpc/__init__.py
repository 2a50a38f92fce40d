"""Calls between nodes: client, server, methods, authentication, links, streams and transports."""
