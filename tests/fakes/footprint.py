"""How much an object remembers, without knowing what it calls its fields."""

import gc
from collections import deque
from types import FunctionType, MethodType, ModuleType

_COLLECTIONS = (dict, list, set, deque)
_SHARED = (type, ModuleType, FunctionType, MethodType)


def remembered(owner):
    """The items in all growing collections that can be reached from `owner`."""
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
