"""The routes of the MinIO admin API, by HTTP method and path below /minio/admin/v3/."""

from __future__ import annotations

from collections.abc import Mapping

from node import limits
from node.minio_admin import archives, cluster, keys, policies, users
from node.minio_admin.types import Route

ROUTES: Mapping[tuple[str, str], Route] = {
    ("GET", "info"): Route(cluster.info),
    ("GET", "storageinfo"): Route(cluster.storage),
    ("GET", "datausageinfo"): Route(cluster.usage),
    ("POST", "background-heal/status"): Route(cluster.healing),
    ("POST", "service"): Route(cluster.service),
    ("GET", "get-bucket-quota"): Route(cluster.quota),
    ("PUT", "set-bucket-quota"): Route(cluster.put_quota),
    ("GET", "list-users"): Route(users.list_users, encrypted_response=True),
    ("GET", "user-info"): Route(users.get_user),
    ("PUT", "add-user"): Route(users.put, encrypted_request=True),
    ("DELETE", "remove-user"): Route(users.remove),
    ("PUT", "set-user-status"): Route(users.set_status),
    ("GET", "groups"): Route(users.groups),
    ("GET", "group"): Route(users.group),
    ("PUT", "update-group-members"): Route(users.change_members),
    ("PUT", "set-group-status"): Route(users.set_group_status),
    ("GET", "list-canned-policies"): Route(policies.list_policies),
    ("GET", "info-canned-policy"): Route(policies.get_policy),
    ("PUT", "add-canned-policy"): Route(policies.put),
    ("DELETE", "remove-canned-policy"): Route(policies.remove),
    ("PUT", "set-user-or-group-policy"): Route(policies.replace),
    ("POST", "idp/builtin/policy/attach"): Route(
        policies.attach, encrypted_request=True, encrypted_response=True
    ),
    ("POST", "idp/builtin/policy/detach"): Route(
        policies.detach, encrypted_request=True, encrypted_response=True
    ),
    ("GET", "idp/builtin/policy-entities"): Route(policies.entities, encrypted_response=True),
    ("PUT", "add-service-account"): Route(
        keys.add, encrypted_request=True, encrypted_response=True
    ),
    ("POST", "update-service-account"): Route(keys.update, encrypted_request=True, status=204),
    ("DELETE", "delete-service-account"): Route(keys.remove, status=204),
    ("GET", "list-service-accounts"): Route(keys.list_keys, encrypted_response=True),
    ("GET", "list-access-keys-bulk"): Route(keys.list_keys_bulk, encrypted_response=True),
    ("GET", "info-service-account"): Route(keys.get_key, encrypted_response=True),
    ("GET", "info-access-key"): Route(keys.get_key, encrypted_response=True),
    ("GET", "export-iam"): Route(archives.export, max_bytes=limits.ARCHIVE_BYTES),
    ("PUT", "import-iam"): Route(archives.import_archive, max_bytes=limits.ARCHIVE_BYTES),
    ("PUT", "import-iam-v2"): Route(archives.import_archive_v2, max_bytes=limits.ARCHIVE_BYTES),
}
