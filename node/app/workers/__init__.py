"""Manages the worker processes that serve S3 clients: forking, supervision and inter-process messages."""
