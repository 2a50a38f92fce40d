"""Fails if the cluster stores something that is neither in the backup nor listed here as omitted."""

import ast
import importlib
import re
from functools import reduce

import msgspec

from iam.backup_records import RESTORE_ORDER, add_records, sort_records
from iam.entities import DirectoryDocument
from iam.model import Directory
from iam.row_map import RowMap
from iam.rows import Header, Index
from node.services.backup.contents import FORMAT, Backup
from node.services.buckets.bucket_documents import StoredBucket
from tests.servers.process import ROOT
from tests.unit.services.backup.samples import BACKUP, DOCUMENT, GOLDEN, ROWS

# A module appears once for each place where it writes a system document.
DOCUMENT_WRITERS = {
    "in the backup": "buckets/registry identity/directory_committer identity/directory_store replication/claim_store",
    "repairs of what is in the backup": "identity/directory_repair app/lost_documents",
    "replicated with the objects": "objects/object_lock",
    "ends with the cluster's sessions": "admin/revoked_sessions",
    "the trusted time, which a new cluster takes from its own clocks": "clock/keeper",
    "what a former primary had not sent, which is about this store alone": "standby/unsent",
    "the state of a standby link, which a restored cluster does not have": """
        standby/change_log standby/control standby/documents standby/follower standby/responder standby/responder
        standby/watch
    """,
    "statistics": "identity/key_usage",
    "job settings, which depend on the hardware": "jobs/controls jobs/repair_pause",
    "progress and queues of the lost cluster's jobs": """
        events/event_outbox events/event_pages events/event_pages events/outbox_poller
        migration/job_store migration/job_store migration/job_store
        object_jobs/cold_links object_jobs/cold_storage object_jobs/cold_uploads object_jobs/cold_uploads
        object_jobs/expiration_intents object_jobs/inventory object_jobs/lifecycle rebalance/source_drain
        rebalance/unreadable_moves replication/queue
        objects/upload_cleanup replication/deletion_store replication/deletion_store replication/deletion_sweep
        replication/reports replication/resync_progress replication/resync_progress tombstones/passes
    """,
}
_SETTING = re.compile(
    r'(?:\bsettings(?:\[|\.get\(|\.pop\()|\bsetting=)("[\w-]+"|(?:\w+\.)?[A-Z_]+)[,)\]]'
    r'|("[\w-]+"|\b[A-Z_]+) (?:not )?in (?:\w+\.)?settings\b(?!\.)'
)


def find_bucket_settings():
    found = set()
    for package in ("api", "services", "migration", "base/model"):
        for path in (ROOT / "node" / package).rglob("*.py"):
            for name in map("".join, _SETTING.findall(path.read_text())):
                module = importlib.import_module(
                    ".".join(path.relative_to(ROOT).with_suffix("").parts)
                )
                found.add(
                    name.strip('"') if '"' in name else reduce(getattr, name.split("."), module)
                )
    return found


def describe_stored_state():
    _, types = msgspec.json.schema_components([DirectoryDocument, StoredBucket, Backup])
    found = {name: each.get("properties") or each["enum"] for name, each in types.items()}
    found |= {"Header": Header.__struct_fields__, "Index": Index.__members__}
    found["bucket settings"] = find_bucket_settings()
    return [f"{name}: {' '.join(sorted(found[name]))}" for name in sorted(found)]


def test_new_fields_and_bucket_settings_need_a_new_format():
    """Cover the addition in the backup and in samples.py, increase FORMAT, and add that format's golden files."""
    assert describe_stored_state() == (GOLDEN / f"format-{FORMAT}.txt").read_text().splitlines()


def test_every_kind_of_identity_is_restored_exactly():
    kinds = {*DirectoryDocument.__struct_fields__} - {"version", "account", "owner"}
    assert kinds == {*RESTORE_ORDER} == {record.kind for record in BACKUP.identities}
    restored = add_records(Directory.from_rows(RowMap()), sort_records(BACKUP.identities))
    assert restored.to_document() == msgspec.structs.replace(DOCUMENT, version=1)
    assert not restored.rows.changes_since(Directory.from_rows(ROWS).start_next_version().finish())


def test_every_system_document_is_backed_up_or_omitted_for_a_reason():
    found = [
        f"{path.parent.name}/{path.stem}"
        for path in (ROOT / "node").rglob("*.py")
        if "expected=" in (source := path.read_text())
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call)
        and getattr(call.func, "attr", "") == "write"
        and any(keyword.arg == "expected" for keyword in call.keywords)
    ]
    assert sorted(found) == sorted(" ".join(DOCUMENT_WRITERS.values()).split())
