"""A sequential reference for a bucket, and a generator of client requests for it. It uses no product code.

A version is named by a label, which is also its content. The reference knows nothing of the state that a cluster is in:
clients must get these results in every state (tests/fakes/bucket_histories.py).
"""

from __future__ import annotations

from random import Random
from typing import Any, NamedTuple

from tests.sim.version_reference import MARKER, NULL, Event, State, Version, apply_event

KEYS = ("a", "b", "d/x", "d/y", "e/z")
ANY, OTHER = (
    "*",
    "other",
)  # conditions: If-None-Match *, and If-Match with an ETag that no version has
_WEIGHTS = {
    "put": 5, "upload": 1, "copy": 1, "delete": 7, "bulk": 1, "tag": 3, "lock": 3, "get": 2, "head": 3,
    "objects": 1, "versions": 1, "versioning": 1,
}  # fmt: skip
_WRITES = ("put", "upload", "copy")


class Request(NamedTuple):
    """`target` is a label, NULL, or "" for the current version. `condition` is ANY, OTHER, or a label for If-Match."""

    action: str
    key: str = ""
    target: str = ""
    condition: str = ""
    value: Any = None


class Refused(Exception):
    """Holds the error code."""


def is_marker(version: Version) -> bool:
    return version.label.startswith(MARKER)


def name_of(version: Version) -> str:
    return NULL if version.is_null else version.label


class BucketReference:
    def __init__(self, versioning: str, *, has_locks: bool = False) -> None:
        self.versioning, self.has_locks = versioning, has_locks
        self.keys: dict[str, tuple[Version, ...]] = dict.fromkeys(KEYS, ())
        self._contents: dict[str, str] = {}  # the labels of copies, and those of their sources
        self._labels = 0

    # ---- results ----
    def apply(self, request: Request) -> Any:
        """Returns the result that a client must get, or the error code."""
        try:
            return self._run(request)
        except Refused as error:
            return str(error)

    def _run(self, request: Request) -> Any:
        action, key, target, condition, value = request
        match action:
            case "put" | "upload":
                self._check(self._find_current(key), condition)
                return self._change(key, "put", value=value)
            case "copy":
                label, source_key = value
                content = self._content_of(self._read(source_key, target))
                self._check(self._find_current(key), condition)
                self._contents[label] = content
                return self._change(key, "put", value=label)
            case "delete" if target:
                self._check(self._find(key, target), condition)
                return self._change(key, "delete", target)
            case "delete":
                self._check(self._find_current(key), condition)
                return self._change(key, "put" if self.versioning else "mark", value=value)
            case "bulk":
                return [self.apply(one) for one in value]
            case "tag" | "hold" | "release" | "retain":
                return self._change(key, action, name_of(self._read(key, target)), value)
            case "get":
                return self._content_of(self._read(key, target))
            case "head":
                found = self._read(key, target)
                return name_of(found), found.tag, found.is_held, found.is_retained
            case "objects" | "versions":
                return self._list(action, *value[:2])
            case "versioning":
                self.versioning = value
                return "ok"
        raise ValueError(action)

    def _change(self, key: str, action: str, target: str = "", value: Any = None) -> str:
        before = State(self.versioning, self.keys[key])
        ((result, after),) = apply_event(before, Event(action, target, value, 0))
        self.keys[key] = after.versions
        return "ok" if result == "ok" else "AccessDenied"

    def _content_of(self, version: Version) -> str:
        return self._contents.get(version.label, version.label)

    def _find(self, key: str, target: str) -> Version | None:
        return next((one for one in self.keys[key] if target in ("", name_of(one))), None)

    def _find_current(self, key: str) -> Version | None:
        found = self._find(key, "")
        return None if found is None or is_marker(found) else found

    def _read(self, key: str, target: str) -> Version:
        found = self._find(key, target)
        if found is None:
            raise Refused("NoSuchVersion" if target else "NoSuchKey")
        if is_marker(found):
            raise Refused("MethodNotAllowed" if target else "NoSuchKey, with a marker")
        return found

    def _check(self, found: Version | None, condition: str) -> None:
        if found is None and condition not in ("", ANY):
            raise Refused("NoSuchKey")
        if found is not None and condition not in ("", found.label):
            raise Refused("PreconditionFailed")

    def _list(self, kind: str, prefix: str, delimiter: str) -> tuple[list[Any], list[str]]:
        rows, prefixes = [], set()
        for key, versions in self.keys.items():
            if not key.startswith(prefix) or not versions:
                continue
            if kind == "objects" and is_marker(versions[0]):
                continue
            if delimiter and delimiter in key[len(prefix) :]:
                prefixes.add(key[: key.index(delimiter, len(prefix)) + 1])
            elif kind == "objects":
                rows.append((key, self._content_of(versions[0])))
            else:
                rows += [(key, name_of(v), is_marker(v), not n) for n, v in enumerate(versions)]
        return rows, sorted(prefixes)

    # ---- requests ----
    def draw(self, rng: Random, *, mostly_writes: bool = False) -> Request:
        weights = _WEIGHTS | ({"put": 22, "get": 0, "head": 0} if mostly_writes else {})
        (action,) = rng.choices(list(weights), list(weights.values()))
        key = rng.choice(KEYS)
        if action == "delete":
            return self._draw_delete(rng, key)
        if action == "bulk":
            return Request(action, value=self._draw_bulk_delete(rng, key))
        if action in ("objects", "versions"):
            value = rng.choice(("", "", "d", "d/")), rng.choice(("", "/")), rng.choice((1, 2, 9))
            return Request(action, value=value)
        may_change = not self.has_locks and (self.versioning or rng.random() < 0.4)
        if action == "versioning" and may_change:
            return Request(action, value=rng.choice(("Enabled", "Suspended")))
        if action in _WRITES:
            label, source_key = self._new_label("v"), rng.choice(KEYS)
            condition = self._draw_condition(rng, key, "", ANY, ANY)
            if action == "copy":
                target = self._draw_target(rng, source_key)
                return Request(action, key, target, condition, (label, source_key))
            return Request(action, key, "", condition, label)
        if action == "lock" and self.has_locks:
            action = rng.choice(("hold", "release", "release", "retain"))
        elif action in ("lock", "versioning"):
            action = "tag"
        return Request(action, key, self._draw_target(rng, key), value=self._new_label("t"))

    def list_all_reads(self) -> list[Request]:
        """Returns requests that show everything, of which only the last ones read data."""
        reads = [
            Request(kind, value=("", delimiter, 9))
            for kind in ("objects", "versions")
            for delimiter in ("", "/")
        ]
        names = [
            (k, name)
            for k in KEYS
            for name in {"": 0, NULL: 0, **dict.fromkeys(map(name_of, self.keys[k]))}
        ]
        return reads + [Request(action, *name) for action in ("head", "get") for name in names]

    def _new_label(self, kind: str) -> str:
        self._labels += 1
        return f"{kind}{self._labels}"

    def _draw_target(self, rng: Random, key: str) -> str:
        names = [name_of(one) for one in self.keys[key]]
        return rng.choice(("", "", NULL, *names[:1], *names))

    def _draw_condition(self, rng: Random, key: str, target: str, *others: str) -> str:
        found = self._find(key, target)
        own = () if found is None or is_marker(found) else (found.label,) * 2
        return rng.choice((OTHER, *own, *others)) if rng.random() < 0.3 else ""

    def _draw_delete(self, rng: Random, key: str) -> Request:
        target = self._draw_target(rng, key)
        condition = self._draw_condition(rng, key, target)
        return Request("delete", key, target, condition, self._new_label(MARKER))

    def _draw_bulk_delete(self, rng: Random, key: str) -> list[Request]:
        """S3 promises no order, so the entries for one key name different versions."""
        names = [name_of(one) for one in self.keys[key]]
        entries = [Request("delete", key, name) for name in rng.sample(names, min(len(names), 3))]
        others = rng.sample([one for one in KEYS if one != key], 2)
        return entries + [self._draw_delete(rng, one) for one in others]
