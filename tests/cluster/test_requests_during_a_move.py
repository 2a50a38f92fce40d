"""On real drives, requests leave large versions where they are, and S3 and `holdfast recover` still find their data."""

import json
import os

from tests.cluster.dev_cluster import run_cli
from tests.interop.source_data import MIB, put_parts, set_versioning
from tests.servers.holdfast import ROOT_SETTINGS, Holdfast
from tests.servers.process import Servers, until

AT = {"Bucket": "data", "Key": "k"}


def test_a_tagged_and_overwritten_version_moves_later():
    with Servers() as servers:
        node, new = Holdfast(servers, "old"), servers.dir / "new"
        s3 = node.s3
        new.mkdir()
        s3.create_bucket(Bucket="data")
        set_versioning(s3, "data")
        put_parts(s3, "data", "k", {1: 5 * MIB, 2: MIB}, ServerSideEncryption="AES256")
        first = s3.get_object(**AT)
        old, data = AT | {"VersionId": first["VersionId"]}, first["Body"].read()
        node.command("jobs", "pause", "rebalance")
        node.command("drive", "add", new, "--yes")
        node.command("layout", "set", "1+1", "--yes")
        stored = node.path / "format.json"
        until("the step", lambda: json.loads(stored.read_text()).get("former_ranges"))

        def check():
            read = s3.get_object(**old)
            assert (read["Body"].read(), read["TagCount"]) == (data, 1)
            assert s3.get_object(**old, PartNumber=2)["Body"].read() == data[5 * MIB :]
            assert s3.get_object(**old, Range="bytes=7-9")["Body"].read() == data[7:10]

        s3.put_object_tagging(**AT, Tagging={"TagSet": [{"Key": "a", "Value": "1"}]})
        s3.put_object(**AT, Body=b"new")
        check()
        assert not list(new.glob("**/shards/*/*"))
        node.stop()
        rescue = servers.dir / "rescue"
        words = ("recover", node.path, new, "--to", rescue, "--all-versions")
        done = run_cli(ROOT_SETTINGS, *map(str, words))
        assert done.returncode == 0, done.stdout + done.stderr
        assert (rescue / "data/k").read_bytes() == b"new"
        assert [file.read_bytes() for file in rescue.glob("_holdfast/versions/data/*")] == [data]
        node.start()
        node.command("jobs", "resume", "rebalance")
        node.command("layout", "--wait")
        assert sum(map(os.path.getsize, new.glob("**/shards/*/*"))) > len(data)
        check()
