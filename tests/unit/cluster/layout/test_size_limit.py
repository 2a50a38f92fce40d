"""Tests that the layout always fits into format.json and into messages."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from erasure.planning.model import PlannedSet
from node.base.config.volumes import MAX_VOLUMES
from node.base.errors import ClientError
from node.base.limits import DRIVE_MESSAGE_BYTES, PEER_MAX_MESSAGE_BYTES
from node.cluster.drives import format_file
from node.cluster.drives.format_file import MAX_FORMAT_BYTES, ClusterLayout, encode_format
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.drives.set_edits import add_sets, set_plan
from node.cluster.layout.size_limit import check_layout_size


def build_layout(drives: int) -> ClusterLayout:
    nodes = tuple(f"node{n}.storage.example.com:9002" for n in range(drives // 16))
    ids = tuple(n.to_bytes(16) for n in range(drives))
    pool = format_file.new_pool(nodes=nodes, drives_per_node=16, parity=4, drive_ids=ids)
    formed = format_file.new_format(
        cluster_id=bytes(16), pool=pool, durability="strict", created=""
    )
    return derive_layout(formed, ())


def plan_slots(layout: ClusterLayout, slots_per_drive: int) -> ClusterLayout:
    ids = [drive.id for drive in layout.drives]
    ring, starts = ids + ids, (n for n in range(len(ids)) if 0 < n % 16 <= slots_per_drive)
    sets = (PlannedSet(drives=tuple(ring[n : n + 16]), parity=4, share=1) for n in starts)
    return set_plan(layout, tuple(sets))


@pytest.mark.parametrize(("drives", "slots"), [(1024, 12), (MAX_VOLUMES, 2)])
def test_accepted_plan_can_add_all_its_sets(drives: int, slots: int) -> None:
    before = build_layout(drives)
    check_layout_size(before, planned := plan_slots(before, slots))
    check_layout_size(planned, add_sets(planned, planned.plan))


def test_plan_is_refused_if_its_sets_would_not_fit() -> None:
    before = build_layout(2048)
    planned = plan_slots(before, 12)
    assert len(encode_format(planned)) < MAX_FORMAT_BYTES
    with pytest.raises(ClientError, match="too many drives"):
        check_layout_size(before, planned)


def test_oversized_layout_is_refused() -> None:
    before = build_layout(16)
    with pytest.raises(ClientError, match="limit"):
        check_layout_size(before, replace(before, created="x" * MAX_FORMAT_BYTES))


def test_messages_have_room_for_a_layout_and_a_vote() -> None:
    assert min(DRIVE_MESSAGE_BYTES, PEER_MAX_MESSAGE_BYTES) > 3 * MAX_FORMAT_BYTES


def test_copies_of_a_large_layout_share_their_memory() -> None:
    layout = build_layout(384)
    copies = [layout.copy_for_drive(layout.nodes[n], n) for n in range(2)]
    one, two = (format_file.decode_format(encode_format(each)) for each in copies)
    assert [one, two] == copies and one.sets is two.sets
    for damaged in (encode_format(replace(one, drive_id="?")), encode_format(one)[:-9]):
        with pytest.raises(format_file.FormatError, match="damaged"):
            format_file.decode_format(damaged)
