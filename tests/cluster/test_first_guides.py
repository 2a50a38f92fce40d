"""Follows the tutorial and the guides that build on it on a real node, and compares the output that they show."""

from __future__ import annotations

import pytest

from tests.cluster.guide_shell import GuideShell
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers

pytestmark = pytest.mark.timeout(400)


def test_tutorial_and_common_tasks():
    with Servers() as servers:
        shell = GuideShell(servers)
        shell.follow("docs/start/install.md")
        for page in "start/tutorial", "buckets/sharing", "buckets/versions":
            shell.follow(f"docs/{page}.md")
        shell.run("declare -p AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY > tutorial.key")
        shell.follow("docs/buckets/keys.md")
        shell.run(". ./tutorial.key")
        shell.follow("docs/start/https.md")


@pytest.mark.full
def test_bucket_settings():
    with Servers() as servers:
        shell, target = GuideShell(servers), Holdfast(servers, "target")
        shell.run(f"export HOLDFAST_REPLICATION_TARGETS=backup={target.target}")
        shell.follow("docs/start/tutorial.md", end="## 6.")
        shell.run(". data/holdfast.env; export AWS_ACCESS_KEY_ID=$HOLDFAST_ROOT_USER")
        shell.run(". data/holdfast.env; export AWS_SECRET_ACCESS_KEY=$HOLDFAST_ROOT_PASSWORD")
        for page in (
            "buckets/replication",
            "buckets/lifecycle",
            "buckets/README",
            "buckets/declare",
            "deploy/planning",
        ):
            shell.follow(f"docs/{page}.md")
