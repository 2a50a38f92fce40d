"""A sequential reference for a bucket, and a generator of client requests for it. It uses no product code.

A version is named by a label, which is also its content, unless it was copied or joined from parts. The reference knows
nothing of the state that a cluster is in: clients must get these results in every state
(tests/fakes/bucket_histories.py).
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
# An "upload" runs all its steps at once. These requests are the steps of uploads that stay open.
UPLOAD_STEPS = {
    "begin": 2, "part": 4, "copy part": 2, "complete": 3, "abort": 1, "parts": 1, "uploads": 1,
}  # fmt: skip


class Request(NamedTuple):
    """`target` is a label, NULL, or "" for the current version. `condition` is ANY, OTHER, or a label for If-Match.

    For the steps of an upload, `target` is its label, which its version inherits.
    """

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
        self._contents: dict[str, str] = {}  # by label, where the two differ
        self._upload_keys: dict[str, str] = {}  # of all uploads, the oldest first
        self._parts: dict[str, dict[int, str]] = {}  # the contents, of open uploads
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
        return self._run_upload_step(request)

    def _run_upload_step(self, request: Request) -> Any:
        action, key, upload, _, value = request
        match action:
            case "begin":
                self._upload_keys[upload], self._parts[upload] = key, {}
            case "part":
                number, content = value
                self._get_parts(upload)[number] = content
            case "copy part":
                number, *source = value
                content = self._content_of(self._read(*source))
                self._get_parts(upload)[number] = content
            case "complete":
                self._complete(request)
            case "abort":
                self._get_parts(upload)
                del self._parts[upload]
            case "parts":
                return sorted(self._get_parts(upload).items())
            case "uploads":
                return self._list(action, *value[:2])
            case _:
                raise ValueError(action)
        return "ok"

    def _get_parts(self, upload: str) -> dict[int, str]:
        if upload not in self._parts:
            raise Refused("NoSuchUpload")
        return self._parts[upload]

    def _complete(self, request: Request) -> None:
        _, key, upload, condition, chosen = request
        current = self._find_current(key)
        if current and current.label == upload:
            return  # a client may repeat the request
        if not self._get_parts(upload).items() >= set(chosen):
            raise Refused("InvalidPart")
        self._check(current, condition)
        del self._parts[upload]
        self._contents[upload] = "".join(content for _, content in chosen)
        self._change(key, "put", value=upload)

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
        for key in self.keys:
            found = self._list_rows(kind, key)
            if not key.startswith(prefix) or not found:
                continue
            if delimiter and delimiter in key[len(prefix) :]:
                prefixes.add(key[: key.index(delimiter, len(prefix)) + 1])
            else:
                rows += found
        return rows, sorted(prefixes)

    def _list_rows(self, kind: str, key: str) -> list[Any]:
        if kind == "uploads":
            return [(key, upload) for upload in self._parts if self._upload_keys[upload] == key]
        if kind == "objects":
            current = self._find_current(key)
            return [(key, self._content_of(current))] if current else []
        return [(key, name_of(v), is_marker(v), not n) for n, v in enumerate(self.keys[key])]

    # ---- requests ----
    def draw(
        self, rng: Random, *, mostly_writes: bool = False, open_uploads: bool = False
    ) -> Request:
        weights = _WEIGHTS | ({"put": 22, "get": 0, "head": 0} if mostly_writes else {})
        weights |= UPLOAD_STEPS if open_uploads else {}
        (action,) = rng.choices(list(weights), list(weights.values()))
        key = rng.choice(KEYS)
        if action == "delete":
            return self._draw_delete(rng, key)
        if action == "bulk":
            return Request(action, value=self._draw_bulk_delete(rng, key))
        if action in ("objects", "versions", "uploads"):
            value = rng.choice(("", "", "d", "d/")), rng.choice(("", "/")), rng.choice((1, 2, 9))
            return Request(action, value=value)
        if action in UPLOAD_STEPS:
            return self._draw_upload_step(rng, action, key)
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
            for kind in ("objects", "versions", *["uploads"] * bool(self._upload_keys))
            for delimiter in ("", "/")
        ]
        reads += [Request("parts", key, one, value=9) for one, key in self._upload_keys.items()]
        names = [
            (k, name)
            for k in KEYS
            for name in {"": 0, NULL: 0, **dict.fromkeys(map(name_of, self.keys[k]))}
        ]
        return reads + [Request(action, *name) for action in ("head", "get") for name in names]

    def draw_puts(self, rng: Random, count: int) -> list[Request]:
        return [Request("put", key, value=self._new_label("v")) for key in rng.sample(KEYS, count)]

    def draw_open_upload(self, rng: Random) -> list[Request]:
        """Returns the requests that begin an upload and give it two parts."""
        key, upload = rng.choice(KEYS), self._new_label("u")
        parts = [Request("part", key, upload, value=(n, self._new_label("p"))) for n in (1, 2)]
        return [Request("begin", key, upload), *parts]

    def list_completions(self) -> list[Request]:
        """Returns requests that complete and read each open upload that has parts."""
        requests = []
        for upload, parts in self._parts.items():
            key, chosen = self._upload_keys[upload], tuple(sorted(parts.items()))
            if chosen:
                requests += [Request("complete", key, upload, value=chosen), Request("get", key)]
        return requests

    def _draw_upload_step(self, rng: Random, action: str, key: str) -> Request:
        uploads = self._upload_keys if rng.random() < 0.2 else self._parts
        if action == "begin" or not uploads:
            return Request("begin", key, self._new_label("u"))
        upload, number = rng.choice(list(uploads)), rng.choice((1, 2, 3))
        step, parts = Request(action, self._upload_keys[upload], upload), self._parts.get(upload)
        if action == "part" or (action == "complete" and parts == {}):
            return step._replace(action="part", value=(number, self._new_label("p")))
        if action == "copy part":
            return step._replace(value=(number, key, self._draw_target(rng, key)))
        if action == "complete":
            chosen = {n: content for n, content in (parts or {}).items() if rng.random() < 0.8}
            if not chosen or rng.random() < 0.1:
                chosen[number] = OTHER
            condition = self._draw_condition(rng, step.key, "", ANY, ANY)
            return step._replace(condition=condition, value=tuple(sorted(chosen.items())))
        return step._replace(value=number)  # for a listing, the size of its pages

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
        """The entries for one key take effect in their order."""
        entries = [self._draw_delete(rng, key) for _ in range(4)]
        contents = list(map(self._content_of, self.keys[key]))
        if len(set(contents)) < len(contents):  # a label's ETag might match another version
            entries = [one._replace(condition="") for one in entries]
        others = rng.sample([one for one in KEYS if one != key], 2)
        return entries + [self._draw_delete(rng, one) for one in others]
