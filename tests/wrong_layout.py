"""Forges the format.json of a node that has adopted the layout of another copy of its cluster."""

from msgspec.structs import replace

from node.cluster.drives.format_file import decode_format, encode_format
from node.cluster.drives.set_edits import add_sets, drop_sets


def drop_set_without_moving(data: bytes) -> bytes:
    """Takes a stored layout with one set."""
    layout = decode_format(data)
    layout = add_sets(layout, layout.current_plan)
    old, new = layout.sets
    layout = replace(layout, sets=(old, replace(new, is_new=False)), ranges=((0, new.index),))
    return encode_format(replace(drop_sets(layout, [old.index]), revision=layout.revision + 1))
