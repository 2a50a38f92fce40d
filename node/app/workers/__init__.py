"""Connects the main process and its workers: forking, messages and shared memory."""
