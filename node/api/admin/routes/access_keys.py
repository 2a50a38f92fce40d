"""Admin API routes for access keys that start from a bucket or a key instead of a user."""

from __future__ import annotations

import json

import msgspec
from fastapi import APIRouter, Request

from iam import bucket_grants, bucket_keys
from iam import directory as directories
from iam.errors import NoSuchAccessKey
from iam.model import Directory, KeyStatus, User, canonical_id
from iam.policies import put_inline_policy
from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.key_buckets import find_deleted_buckets
from node.api.admin.models.base import ApiModel
from node.api.admin.routes.identities import describe_user
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.iam.key_expiry import get_shown_expiry
from node.api.iam.local_client import AuthorizedDirectory
from node.api.s3.authorization.principal_ids import POLICY
from node.base import limits
from node.base.errors import CodedError, HoldfastError
from node.base.model.buckets import BucketInfo
from node.base.model.names import check_bucket_name
from node.services.identity.steps import iter_in_steps

_POLICY_SEARCH_S = 3.0  # a leaked key must be deleted soon, even among many bucket policies
_POLICIES_PER_PAGE = 100


class NewBucketKey(models.NewAccessKey):
    """Creates an access key for one bucket. The other fields are those of `NewAccessKey`."""

    read_only: bool = False


class BucketKey(ApiModel):
    """A new key for one bucket, with its secret. `endpoint` is HOLDFAST_S3_URL, or "" if that is not set."""

    access_key: str
    secret_key: str
    name: str = ""
    expires_s: float | None = None
    user: str
    bucket: str
    read_only: bool
    region: str
    endpoint: str = ""


class KeyOverview(ApiModel):
    """An access key, its user, and the sources of its permissions. Lists that the caller may not read are None.

    `bucket` is set for a key that was created for one bucket, as long as its permissions are unchanged. `restricted`
    means that a policy of the key itself or a permissions boundary narrows them. `deleted_buckets` are those that the
    user was given and that were deleted since; it is None if that is unknown.
    """

    access_key: str
    enabled: bool
    created_s: float
    used_s: float | None = None
    name: str = ""
    expires_s: float | None = None
    expired: bool = False
    user: str
    user_enabled: bool
    person: str = ""
    bucket: str = ""
    read_only: bool = False
    policies: tuple[str, ...] | None = None
    inline_policies: tuple[str, ...] | None = None
    groups: tuple[str, ...] | None = None
    restricted: bool = False
    deleted_buckets: tuple[str, ...] | None = None


class KeyOverviewPage(ApiModel):
    """One page of keys. Pass `next_after` as `after` to get the next page."""

    keys: tuple[KeyOverview, ...]
    next_after: str | None = None


class DeletedKey(ApiModel):
    """The user of a deleted key, and whether it was deleted too."""

    user: str
    user_deleted: bool = False


def may_create_bucket_key(allowed: AuthorizedDirectory, bucket: str) -> bool:
    """Returns whether to offer the action. The route authorizes it for the actual user."""
    user = {"UserName": bucket_keys.build_user_name(bucket, bytes(4)), "Path": bucket_keys.PATH}
    actions = ("iam:CreateUser", "iam:PutUserPolicy", "iam:CreateAccessKey")
    return all(allowed.is_allowed(action, **user) for action in actions)


def add_key_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    @router.post("/buckets/{bucket}/keys", status_code=201)
    async def create_bucket_key(
        request: Request, bucket: str, new: NewBucketKey | None = None
    ) -> BucketKey:
        """Creates a user, its inline policy for this bucket, and its key atomically. Each part requires its IAM action.

        The bucket must belong to the caller's account, and the key's rights end when it is deleted. The key's secret is
        returned only in this response.
        """
        new = new or NewBucketKey()
        name = bucket_keys.build_user_name(bucket, services.rng.bytes(4))
        user = {"UserName": name, "Path": bucket_keys.PATH}
        allowed = await access.authorize_iam_action(request, "iam:CreateUser", **user)
        granted = bucket_keys.BucketAccess(bucket, new.read_only)
        allowed.require_allowed("iam:PutUserPolicy", **user, PolicyName=granted.policy_name)
        allowed.require_allowed("iam:CreateAccessKey", **user, KeyExpiry=str(new.expires_s or 0))
        if new.expires_s is not None and new.expires_s <= allowed.now_s:
            raise CodedError("InvalidRequest", "The expiry of an access key must be in the future.")
        key = allowed.new_access_key(new.access_key, new.secret_key)
        key = msgspec.structs.replace(key, title=new.name, expires_s=new.expires_s or 0.0)
        info = await _read_own_bucket(services, allowed, bucket, get_request_deadline(request))
        text = json.dumps(bucket_grants.build_bound_policy(granted, info.created_s))

        def add(directory: Directory) -> Directory:
            path = bucket_keys.PATH
            directory = directories.add_user(directory, name, now_s=allowed.now_s, path=path)
            holder = directory.user_index[name]
            directory = put_inline_policy(directory, holder, granted.policy_name, text)
            return directories.add_access_key(directory, name, key)

        await allowed.update(add)
        services.log.info(
            "user created", name=name, policies=(granted.policy_name,), access_key=key.id
        )
        return BucketKey(
            access_key=key.id,
            secret_key=key.secret,
            name=key.title,
            expires_s=key.expires_s or None,
            user=name,
            bucket=bucket,
            read_only=new.read_only,
            region=services.settings.region,
            endpoint=services.settings.s3_url or "",
        )

    @router.get("/keys")
    async def list_all_keys(request: Request, after: str = "") -> KeyOverviewPage:
        """Lists the access keys of all users whose keys the caller may list, with the sources of their permissions."""
        allowed = await access.authorize_iam_action(request, "iam:ListUsers")
        rows: list[KeyOverview] = []
        readable: list[User] = []
        seen, next_after = 0, None
        async for user in iter_in_steps(allowed.directory.user_index.iter_after(after)):
            rows += (own := _describe_keys(allowed, user))
            if own and own[0].inline_policies is not None:
                readable.append(user)
            seen += 1
            if max(seen, len(rows)) >= limits.ADMIN_PAGE:
                next_after = user.name
                break
        deleted = await find_deleted_buckets(services, readable, get_request_deadline(request))
        if deleted is not None:
            rows = [
                row.model_copy(update={"deleted_buckets": deleted.get(row.user)})
                async for row in iter_in_steps(rows)
            ]
        uses = await services.identity.key_usage.read_last_used(
            [row.access_key for row in rows], deadline=get_request_deadline(request)
        )
        keys = [
            row.model_copy(update={"used_s": uses[row.access_key].at_s})
            if row.access_key in uses
            and allowed.is_allowed("iam:GetAccessKeyLastUsed", AccessKeyId=row.access_key)
            else row
            async for row in iter_in_steps(rows)
        ]
        return KeyOverviewPage(keys=tuple(keys), next_after=next_after)

    @router.delete("/keys/{access_key:path}")
    async def delete_any_key(request: Request, access_key: str, user: str = "") -> DeletedKey:
        """Deletes an access key, and its user if that was created for a bucket's key and has no other purpose.

        Without `user`, finding the key's user requires iam:GetAccessKeyLastUsed.
        """
        if not user:
            lookup = await access.authorize_iam_action(
                request, "iam:GetAccessKeyLastUsed", AccessKeyId=access_key
            )
            user = _get_key_owner(lookup.directory, access_key).name
        allowed = await access.authorize_iam_action(request, "iam:DeleteAccessKey", UserName=user)
        owner = _get_key_owner(allowed.directory, access_key, user)
        may_go = (
            bucket_keys.is_disposable(allowed.directory, owner)
            and allowed.is_allowed("iam:DeleteUser", UserName=user)
            and not await _may_be_in_bucket_policy(services, owner, get_request_deadline(request))
        )

        def remove(directory: Directory) -> Directory:
            owner = _get_key_owner(directory, access_key, user)
            if (
                may_go
                and len(owner.access_keys) == 1
                and bucket_keys.is_disposable(directory, owner)
            ):
                return directories.remove_user(directory, user)
            return directories.remove_access_key(directory, access_key)

        is_deleted = user not in (await allowed.update(remove)).user_index
        if is_deleted:  # the request's path does not show it
            services.log.info("identity changed", change=f"delete user {user}")
        return DeletedKey(user=user, user_deleted=is_deleted)


async def _read_own_bucket(
    services: RouteServices, allowed: AuthorizedDirectory, bucket: str, deadline: float
) -> BucketInfo:
    """A user's own policy gives no access to the bucket of another account."""
    check_bucket_name(bucket)
    info = await services.store.head_bucket(bucket, deadline=deadline)
    if services.data.services.identity.get_account_id(info.owner) != allowed.directory.account:
        raise CodedError(
            "InvalidRequest",
            f"The bucket {bucket} belongs to another account. Create the key with the credentials of that account.",
        )
    return info


def _describe_keys(allowed: AuthorizedDirectory, user: User) -> list[KeyOverview]:
    if not user.access_keys or (shown := describe_user(allowed, user)).keys is None:
        return []
    granted = None
    if None not in (shown.policies, shown.inline_policies, shown.groups):
        granted = bucket_keys.find_bucket_access(allowed.directory, user)
    rows = []
    for key in user.access_keys:
        expires_s, policies = get_shown_expiry(allowed, user, key), shown.policies
        if policies is not None and key.provider:
            policies += allowed.list_sign_in_policies(user, key)
        rows.append(
            KeyOverview(
                access_key=key.id,
                enabled=key.status is KeyStatus.ACTIVE,
                created_s=key.created_s,
                name=key.title,
                expires_s=expires_s or None,
                expired=0 < expires_s <= allowed.now_s,
                user=user.name,
                user_enabled=user.enabled,
                person=shown.person,
                bucket=granted.bucket if granted else "",
                read_only=granted.read_only if granted else False,
                policies=policies,
                inline_policies=shown.inline_policies,
                groups=shown.groups,
                restricted=bool(key.policy or user.boundary),
            )
        )
    return rows


def _get_key_owner(directory: Directory, access_key: str, expected: str = "") -> User:
    found = directory.key_index.get(access_key)
    if found is None or expected not in ("", found[0].name):
        raise NoSuchAccessKey(access_key)
    return found[0]


async def _may_be_in_bucket_policy(services: RouteServices, user: User, deadline: float) -> bool:
    """Returns whether a bucket policy names the user, or True if the search cannot finish soon."""
    names = (user.name, canonical_id(user.stable_name))
    deadline = min(deadline, services.clock.monotonic() + _POLICY_SEARCH_S)
    after: str | None = ""
    while after is not None and services.clock.monotonic() < deadline:
        try:
            page = await services.store.list_bucket_page(
                after, _POLICIES_PER_PAGE, setting=POLICY, deadline=deadline
            )
        except HoldfastError:
            return True
        if any(name in info.settings.get(POLICY, "") for info in page.buckets for name in names):
            return True
        after = page.next_after
    return after is not None
