"""Adapters to the machine: clocks, threads, memory, files and mounts."""
