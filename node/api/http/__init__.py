"""The HTTP/1.1 server: connections, flow control, timeouts and the ASGI interface to applications."""
