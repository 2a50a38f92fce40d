"""Counts the items that an object retains, so that tests can detect unbounded growth."""

import gc
from collections import deque
from types import FunctionType, MethodType, ModuleType

_COLLECTIONS = (dict, list, set, deque)
_SHARED = (type, ModuleType, FunctionType, MethodType)


def count_retained(owner):
    """Returns the number of items in all mutable collections that are reachable from `owner`."""
    seen, ahead, items = {}, [owner], 0
    while ahead:
        one = ahead.pop()
        if id(one) in seen or isinstance(one, _SHARED):
            continue
        seen[id(one)] = one
        if isinstance(one, _COLLECTIONS):
            items += len(one)
            ahead += [*one, *one.values()] if isinstance(one, dict) else one
        else:
            ahead += vars(one).values() if hasattr(one, "__dict__") else gc.get_referents(one)
    return items
