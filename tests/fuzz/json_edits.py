"""Turns fuzzer bytes into valid JSON of an unexpected shape, which mutated text rarely is."""

import json

VALUES = [None, True, 0, -1, 1e308, 10**30, "", "*", "\ud800", "${", "a\0", [], {}, [[]], [{}], [1]]
TOKENS = [json.dumps(value).encode() for value in VALUES] + [b"\\ud800", b"1e999", b"NaN"]
SEPARATOR = b"\xff"  # never part of UTF-8


def _members(value):
    if isinstance(value, dict | list):
        for key in value if isinstance(value, dict) else range(len(value)):
            yield value, key
            yield from _members(value[key])


def edit_json(data):
    """Returns the text before SEPARATOR. Each pair of bytes after it selects a member and its replacement."""
    text, _, edits = data.partition(SEPARATOR)
    if len(edits) < 2:
        return text
    try:
        root = [json.loads(text)]
        for where, what in zip(edits[:8:2], edits[1:8:2], strict=False):
            members = list(_members(root))
            parent, key = members[where % len(members)]
            choices = [*VALUES, [parent[key]], {"a": parent[key]}]
            parent[key] = json.loads(json.dumps(choices[what % len(choices)]))
        return json.dumps(root[0]).encode()
    except ValueError, RecursionError:
        return text


def json_seeds(document):
    """Returns the document as it is, and with an edit of each member."""
    text = json.dumps(document).encode()
    count = min(len(list(_members([document]))), 256)
    return [text, *(text + SEPARATOR + bytes([n, n]) for n in range(count))]
