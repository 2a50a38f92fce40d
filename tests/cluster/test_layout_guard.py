"""The owner gets back the objects of a real node that has adopted a wrong layout, by the remedy that status names."""

from __future__ import annotations

import random
from pathlib import Path

from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, until
from tests.wrong_layout import drop_set_without_moving


def test_the_objects_of_a_wrongly_dropped_slot_are_recovered(tmp_path: Path) -> None:
    bodies = {str(size): random.Random(size).randbytes(size) for size in (10, 30_000, 900_000)}
    with Servers() as servers:
        node = Holdfast(servers, "data")
        node.s3.create_bucket(Bucket="data")
        for key, body in bodies.items():
            node.s3.put_object(Bucket="data", Key=key, Body=body)
        node.stop()
        file = node.path / "format.json"
        file.write_bytes(drop_set_without_moving(file.read_bytes()))
        for copy in node.path.glob("*/format.copy"):
            copy.unlink()
        node.launch()
        until("the warning", lambda: "former slot kept" in node.log())
        (kept,) = node.path.glob("unverified/slot-*")
        shown = "".join(node.command("status", "--json", code=None).split())
        assert kept.name in shown and "holdfastrecover" in shown
        node.stop()
        node.command("recover", node.path, "--to", tmp_path, code=None)
        assert {each.name: each.read_bytes() for each in tmp_path.glob("data/*")} == bodies
