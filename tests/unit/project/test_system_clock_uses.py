"""Keeps timed deletions from using the system clock."""

import re
from pathlib import Path

NODE = Path(__file__).parents[3] / "node"
READS = re.compile(
    r"(?i:clock)(\(\))?\.now\b|\btime\.time(_ns)?\b|\bdatetime\.(utc)?now\b|\.wall\b|from time import"
)
# These only sign, authenticate, display or report.
EXEMPT = ("cli/", "api/console/", "api/minio/", "app/clock/", "app/status/", "runtime/observe/")
# Signatures, schedules, reports, the dates of tombstones and documents, and the inputs of the safe clocks.
KNOWN = {
    "api/admin/access_control.py": 2,
    "api/admin/routes/invitations.py": 1,
    "api/iam/api.py": 1,
    "api/iam/local_client.py": 2,
    "api/s3/access_log.py": 1,
    "api/s3/authorization/condition_keys.py": 1,
    "api/s3/authorization/reauthorization.py": 1,
    "api/s3/authorization/replication_role.py": 1,
    "api/s3/handlers/sosapi.py": 1,
    "api/s3/handlers/steps/incoming_replicas.py": 2,
    "api/s3/local_client.py": 2,
    "api/s3/operations/condition_keys.py": 1,
    "api/s3/pipeline.py": 2,
    "app/admin/metrics_history.py": 1,
    "app/admin/replication_targets.py": 1,
    "app/alerting/failed_start.py": 3,
    "app/alerting/notifier.py": 5,
    "app/audit.py": 1,
    "app/joining/applicant.py": 1,
    "app/joining/inviter.py": 1,
    "app/lost_documents.py": 1,
    "app/storage_node.py": 1,
    "cluster/quorum/group_commit.py": 1,
    "cluster/state/bootstrap.py": 1,
    "migration/admin.py": 2,
    "migration/takeover.py": 2,
    "migration/worker.py": 2,
    "runtime/ldap/session.py": 2,
    "runtime/system/system_resources.py": 1,
    "runtime/trusted_clock.py": 2,
    "services/buckets/access_log.py": 1,
    "services/buckets/registry.py": 1,
    "services/documents/store.py": 2,
    "services/events/event_delivery.py": 1,
    "services/identity/directory_writer.py": 2,
    "services/identity/key_usage.py": 2,
    "services/identity/kms/token_renewer.py": 1,
    "services/identity/ldap_check.py": 1,
    "services/identity/ldap_service.py": 2,
    "services/identity/mfa_verifier.py": 1,
    "services/identity/openid.py": 1,
    "services/identity/openid_login.py": 2,
    "services/identity/providers.py": 1,
    "services/identity/service.py": 3,
    "services/identity/sessions.py": 2,
    "services/object_jobs/cold_storage.py": 2,
    "services/object_jobs/inventory.py": 3,
    "services/object_jobs/lifecycle.py": 2,
    "services/objects/batch_delete.py": 1,
    "services/objects/batch_delete_versions.py": 3,
    "services/objects/multipart.py": 1,
    "services/objects/upload_records.py": 1,
    "services/objects/version_records.py": 1,
    "services/rebalance/key_mover.py": 1,
    "services/rebalance/page_mover.py": 1,
    "services/rebalance/source_drain.py": 1,
    "services/remote_s3/client.py": 1,
    "services/repair/scan/scanner.py": 3,
    "services/repair/scrub.py": 3,
    "services/repair/tombstones/collector.py": 1,
    "services/repair/usage_recount.py": 1,
    "services/repair/work_assignment.py": 1,
    "services/replication/reports.py": 1,
    "services/replication/resync.py": 5,
    "services/replication/resync_progress.py": 1,
    "storage_engine/catalog/backlog.py": 1,
    "storage_engine/catalog/catalog.py": 6,
    "storage_engine/catalog/tombstone_ops.py": 2,
    "storage_engine/catalog/usage_counters.py": 1,
    "storage_engine/drive_opening.py": 1,
    "storage_engine/folder_files.py": 1,
    "storage_engine/salvage/reindex.py": 2,
    "storage_engine/salvage/slot_merge.py": 1,
    "storage_engine/shards/file_reclaimer.py": 1,
}


def count_reads() -> dict[str, int]:
    files = {str(path.relative_to(NODE)): path for path in sorted(NODE.rglob("*.py"))}
    return {
        name: count
        for name, path in files.items()
        if not name.startswith(EXEMPT) and (count := len(READS.findall(path.read_text())))
    }


def test_every_read_of_the_system_clock_is_known() -> None:
    assert count_reads() == KNOWN, (
        "A time that decides a deletion, or from which an age is counted, must come from TrustedClock "
        "(in a drive process, SteadyClock). Record any other use in KNOWN."
    )
