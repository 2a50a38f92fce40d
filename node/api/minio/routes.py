"""The routes of the MinIO admin API, by HTTP method and path below /minio/admin/v3/."""

from __future__ import annotations

from collections.abc import Mapping

from node.api.minio import (
    access_keys,
    account,
    bucket_archives,
    cluster,
    iam_archives,
    ldap_keys,
    ldap_policies,
    logs,
    policies,
    trace,
    users,
)
from node.api.minio.types import Handler, Route
from node.base import limits

# The permission checks that need no body, by path. They run before the body is read or decrypted.
EARLY_CHECKS: Mapping[str, Handler] = {
    "add-user": users.authorize_put_user,
    "update-service-account": access_keys.authorize_update_key,
    "export-iam": iam_archives.authorize_archive,
    "import-iam": iam_archives.authorize_archive,
    "import-iam-v2": iam_archives.authorize_archive,
}

ROUTES: Mapping[tuple[str, str], Route] = {
    ("GET", "info"): Route(cluster.get_server_info),
    ("GET", "accountinfo"): Route(account.get_account_info),
    ("GET", "storageinfo"): Route(cluster.get_storage_info),
    ("GET", "datausageinfo"): Route(cluster.get_data_usage),
    ("POST", "background-heal/status"): Route(cluster.get_heal_status),
    ("POST", "service"): Route(cluster.restart_cluster),
    ("GET", "trace"): Route(trace.trace_requests),
    ("GET", "log"): Route(logs.follow_logs),
    ("GET", "export-bucket-metadata"): Route(bucket_archives.export_archive),
    ("GET", "get-bucket-quota"): Route(cluster.get_bucket_quota),
    ("PUT", "set-bucket-quota"): Route(cluster.put_bucket_quota),
    ("GET", "list-users"): Route(users.list_users, encrypted_response=True),
    ("GET", "user-info"): Route(users.get_user),
    ("PUT", "add-user"): Route(users.put_user, encrypted_request=True),
    ("DELETE", "remove-user"): Route(users.remove_user),
    ("PUT", "set-user-status"): Route(users.set_user_status),
    ("GET", "groups"): Route(users.list_groups),
    ("GET", "group"): Route(users.get_group),
    ("PUT", "update-group-members"): Route(users.update_group_members),
    ("PUT", "set-group-status"): Route(users.set_group_status),
    ("GET", "list-canned-policies"): Route(policies.list_policies),
    ("GET", "info-canned-policy"): Route(policies.get_policy),
    ("PUT", "add-canned-policy"): Route(policies.put_policy),
    ("DELETE", "remove-canned-policy"): Route(policies.remove_policy),
    ("PUT", "set-user-or-group-policy"): Route(policies.replace_attached_policies),
    ("POST", "idp/builtin/policy/attach"): Route(
        policies.attach_policies, encrypted_request=True, encrypted_response=True
    ),
    ("POST", "idp/builtin/policy/detach"): Route(
        policies.detach_policies, encrypted_request=True, encrypted_response=True
    ),
    ("GET", "idp/builtin/policy-entities"): Route(
        policies.list_policy_entities, encrypted_response=True
    ),
    ("PUT", "add-service-account"): Route(
        access_keys.add_key, encrypted_request=True, encrypted_response=True
    ),
    ("POST", "update-service-account"): Route(
        access_keys.update_key, encrypted_request=True, status=204
    ),
    ("DELETE", "delete-service-account"): Route(access_keys.remove_key, status=204),
    ("GET", "list-service-accounts"): Route(access_keys.list_keys, encrypted_response=True),
    ("GET", "list-access-keys-bulk"): Route(
        access_keys.list_keys_of_users, encrypted_response=True
    ),
    ("GET", "info-service-account"): Route(access_keys.get_key, encrypted_response=True),
    ("GET", "info-access-key"): Route(access_keys.get_key, encrypted_response=True),
    ("POST", "idp/ldap/policy/attach"): Route(
        ldap_policies.attach_policies, encrypted_request=True, encrypted_response=True
    ),
    ("POST", "idp/ldap/policy/detach"): Route(
        ldap_policies.detach_policies, encrypted_request=True, encrypted_response=True
    ),
    ("GET", "idp/ldap/policy-entities"): Route(
        ldap_policies.list_policy_entities, encrypted_response=True
    ),
    ("PUT", "idp/ldap/add-service-account"): Route(
        ldap_keys.add_key, encrypted_request=True, encrypted_response=True
    ),
    ("GET", "idp/ldap/list-access-keys"): Route(ldap_keys.list_keys, encrypted_response=True),
    ("GET", "idp/ldap/list-access-keys-bulk"): Route(
        ldap_keys.list_keys_of_users, encrypted_response=True
    ),
    ("GET", "export-iam"): Route(iam_archives.export_archive, max_bytes=limits.ARCHIVE_BYTES),
    ("PUT", "import-iam"): Route(iam_archives.import_archive, max_bytes=limits.ARCHIVE_BYTES),
    ("PUT", "import-iam-v2"): Route(iam_archives.import_archive_v2, max_bytes=limits.ARCHIVE_BYTES),
}
