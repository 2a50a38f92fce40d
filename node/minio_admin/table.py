"""What this protocol has that clients ask for: one row for each method and path behind /minio/admin/v3/."""

from __future__ import annotations

from collections.abc import Mapping

from node import limits
from node.minio_admin import archives, cluster, keys, policies, users
from node.minio_admin.shapes import Handler, Route


def _row(
    handler: Handler, *, sealed: bool = False, seals: bool = False, status: int = 200
) -> Route:
    return Route(
        handler=handler,
        sealed=sealed,
        seals=seals,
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
    ("GET", "list-users"): _row(users.every, seals=True),
    ("GET", "user-info"): _row(users.one),
    ("PUT", "add-user"): _row(users.put, sealed=True),
    ("DELETE", "remove-user"): _row(users.remove),
    ("PUT", "set-user-status"): _row(users.set_status),
    ("GET", "groups"): _row(users.groups),
    ("GET", "group"): _row(users.group),
    ("PUT", "update-group-members"): _row(users.change_members),
    ("PUT", "set-group-status"): _row(users.set_group_status),
    ("GET", "list-canned-policies"): _row(policies.every),
    ("GET", "info-canned-policy"): _row(policies.one),
    ("PUT", "add-canned-policy"): _row(policies.put),
    ("DELETE", "remove-canned-policy"): _row(policies.remove),
    ("PUT", "set-user-or-group-policy"): _row(policies.replace),
    ("POST", "idp/builtin/policy/attach"): _row(policies.attach, sealed=True, seals=True),
    ("POST", "idp/builtin/policy/detach"): _row(policies.detach, sealed=True, seals=True),
    ("GET", "idp/builtin/policy-entities"): _row(policies.entities, seals=True),
    ("PUT", "add-service-account"): _row(keys.add, sealed=True, seals=True),
    ("POST", "update-service-account"): _row(keys.update, sealed=True, status=204),
    ("DELETE", "delete-service-account"): _row(keys.remove, status=204),
    ("GET", "list-service-accounts"): _row(keys.every, seals=True),
    ("GET", "list-access-keys-bulk"): _row(keys.of_several, seals=True),
    ("GET", "info-service-account"): _row(keys.one, seals=True),
    ("GET", "info-access-key"): _row(keys.one, seals=True),
    ("GET", "export-iam"): _archive(archives.export),
    ("PUT", "import-iam"): _archive(archives.take_in),
    ("PUT", "import-iam-v2"): _archive(archives.take_in_and_tell),
}
