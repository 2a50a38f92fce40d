"""The routes of the MinIO admin API, by HTTP method and path below /minio/admin/v3/."""

from __future__ import annotations

from collections.abc import Mapping

from node import limits
from node.minio_admin import archives, cluster, keys, policies, users
from node.minio_admin.types import Handler, Route


def _row(
    handler: Handler,
    *,
    encrypted_request: bool = False,
    encrypted_response: bool = False,
    status: int = 200,
) -> Route:
    return Route(
        handler=handler,
        encrypted_request=encrypted_request,
        encrypted_response=encrypted_response,
        status=status,
        max_bytes=limits.ADMIN_BODY_BYTES,
    )


def _archive(handler: Handler) -> Route:
    return Route(handler=handler, max_bytes=limits.ARCHIVE_BYTES)


ROUTES: Mapping[tuple[str, str], Route] = {
    ("GET", "info"): _row(cluster.info),
    ("GET", "storageinfo"): _row(cluster.storage),
    ("GET", "datausageinfo"): _row(cluster.usage),
    ("POST", "background-heal/status"): _row(cluster.healing),
    ("POST", "service"): _row(cluster.service),
    ("GET", "get-bucket-quota"): _row(cluster.quota),
    ("PUT", "set-bucket-quota"): _row(cluster.put_quota),
    ("GET", "list-users"): _row(users.list_users, encrypted_response=True),
    ("GET", "user-info"): _row(users.get_user),
    ("PUT", "add-user"): _row(users.put, encrypted_request=True),
    ("DELETE", "remove-user"): _row(users.remove),
    ("PUT", "set-user-status"): _row(users.set_status),
    ("GET", "groups"): _row(users.groups),
    ("GET", "group"): _row(users.group),
    ("PUT", "update-group-members"): _row(users.change_members),
    ("PUT", "set-group-status"): _row(users.set_group_status),
    ("GET", "list-canned-policies"): _row(policies.list_policies),
    ("GET", "info-canned-policy"): _row(policies.get_policy),
    ("PUT", "add-canned-policy"): _row(policies.put),
    ("DELETE", "remove-canned-policy"): _row(policies.remove),
    ("PUT", "set-user-or-group-policy"): _row(policies.replace),
    ("POST", "idp/builtin/policy/attach"): _row(
        policies.attach, encrypted_request=True, encrypted_response=True
    ),
    ("POST", "idp/builtin/policy/detach"): _row(
        policies.detach, encrypted_request=True, encrypted_response=True
    ),
    ("GET", "idp/builtin/policy-entities"): _row(policies.entities, encrypted_response=True),
    ("PUT", "add-service-account"): _row(keys.add, encrypted_request=True, encrypted_response=True),
    ("POST", "update-service-account"): _row(keys.update, encrypted_request=True, status=204),
    ("DELETE", "delete-service-account"): _row(keys.remove, status=204),
    ("GET", "list-service-accounts"): _row(keys.list_keys, encrypted_response=True),
    ("GET", "list-access-keys-bulk"): _row(keys.list_keys_bulk, encrypted_response=True),
    ("GET", "info-service-account"): _row(keys.get_key, encrypted_response=True),
    ("GET", "info-access-key"): _row(keys.get_key, encrypted_response=True),
    ("GET", "export-iam"): _archive(archives.export),
    ("PUT", "import-iam"): _archive(archives.import_archive),
    ("PUT", "import-iam-v2"): _archive(archives.import_archive_v2),
}
