"""The JSON files inside an IAM archive, which the zip's checksums hide from the fuzzer.

The archive is refused with a client error, or its import can be planned and every message sent.
"""

import json

from iam.imports import plan_import_in_steps
from iam.model import Directory
from iam.row_map import run_steps
from node.base.model.archives import InvalidArchive
from node.services.identity.minio_archive import read_archive
from tests.fakes.minio_archives import iam_archive, iam_export
from tests.fuzz import json_edits

SEEDS = json_edits.json_seeds(iam_export())[::4]
TOKENS = json_edits.TOKENS
FINDINGS = {}


def check(data):
    try:
        files = json.loads(json_edits.edit_json(data))
        archive = iam_archive(dict(files))
    except ValueError, TypeError, RecursionError:
        return  # not an object with a member for each file
    try:
        export, _ = read_archive(archive)
    except InvalidArchive as error:
        str(error).encode()
        return
    plan = run_steps(plan_import_in_steps(Directory(), export, "minioadmin", "root", 1.8e9))
    "".join((*plan.lost, *plan.conflicts, *plan.differences)).encode()
    assert set(export.users) & set(plan.directory.user_index) <= {
        step.given.get("UserName") for step in plan.steps
    }
