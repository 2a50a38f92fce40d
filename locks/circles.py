"""Former name of `locks.deadlock`, kept for code that imports it."""

from locks.deadlock import WaitGraph

__all__ = ["WaitGraph"]
