"""Connections to message brokers. Each adapter is imported only if a broker of its kind is configured."""
