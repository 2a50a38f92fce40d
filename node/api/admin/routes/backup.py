"""Admin API routes that export and restore the pages of a backup."""

from __future__ import annotations

import asyncio
import base64

from fastapi import APIRouter, Request

from node.api.admin.access_control import AccessControl
from node.api.admin.models.base import ApiModel
from node.api.admin.services import RouteServices, get_request_deadline
from node.base.config.feature_levels import OLDEST
from node.base.model.names import check_bucket_name
from node.base.model.setting_levels import find_settings_level
from node.services.backup import encryption, plan
from node.services.backup.contents import (
    Backup,
    BucketRecord,
    InvalidBackup,
    describe_node_settings,
)

EXPORT_PAGE_BUCKETS = 200
# Begins the cursors of the owners of remote buckets. It sorts after every bucket, so a node of 0.3.0 ends the list.
_CLAIMS = "~"


class BackupPage(ApiModel):
    """Records and the next cursor, encrypted with root's password, in base64."""

    data: str


def add_backup_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    may_create = access.require_action("CreateBackup")
    may_restore = access.require_action("RestoreBackup")

    def encrypt(page: Backup) -> BackupPage:
        password = services.settings.root_password.value
        data = encryption.encrypt_page(page, password, services.rng.bytes)
        return BackupPage(data=base64.b64encode(data).decode())

    @router.post("/backup/identities", dependencies=may_create)
    async def back_up_identities(request: Request, cursor: str = "") -> BackupPage:
        """Returns a page of the identities and master keys of all accounts. Only root may call it."""
        deadline = get_request_deadline(request)
        records, cursor = await services.identity.backup.export_page(cursor, deadline=deadline)
        needed = describe_node_settings(services.settings)
        others = services.describe_other_stores()
        return encrypt(
            Backup(
                identities=records,
                node_settings=needed,
                own_targets=list(others.own_targets),
                has_standby=others.has_standby,
                next_cursor=cursor,
            )
        )

    @router.post("/backup/buckets", dependencies=may_create)
    async def back_up_buckets(request: Request, cursor: str = "") -> BackupPage:
        """Returns a page of the buckets of all accounts with their settings. Only root may call it."""
        deadline = get_request_deadline(request)
        if cursor.startswith(_CLAIMS):
            claims, after = await services.store.remote_owners.claims.export_page(
                cursor.removeprefix(_CLAIMS), EXPORT_PAGE_BUCKETS, deadline=deadline
            )
            return encrypt(
                Backup(remote_claims=claims, next_cursor=_CLAIMS + after if after else "")
            )
        page = await services.store.list_bucket_page(cursor, EXPORT_PAGE_BUCKETS, deadline=deadline)
        records = [BucketRecord(b.name, b.created_s, b.owner, b.settings) for b in page.buckets]
        return encrypt(Backup(buckets=records, next_cursor=page.next_after or _CLAIMS))

    @router.post("/backup/restore", status_code=204, dependencies=may_restore)
    async def restore_backup(request: Request) -> None:
        """Adds the records of an encrypted page (the body), and replaces nothing. Only root may call it."""
        password, deadline = services.settings.root_password.value, get_request_deadline(request)
        page = encryption.decrypt_page(await request.body(), password, "the cluster")
        documents = len(page.buckets) + len(page.remote_claims)
        if len(page.identities) > plan.PAGE_IDENTITIES or documents > plan.PAGE_BUCKETS:
            raise InvalidBackup("the page has too many records")
        for bucket in page.buckets:
            check_bucket_name(bucket.name)
            level = find_settings_level(bucket.settings, services.settings.event_targets)
            if level > OLDEST:
                await services.store.require_feature_level(level, deadline=deadline)
        # Even without records, this loads the accounts that the buckets' labels depend on.
        await services.identity.backup.restore_page(page.identities, deadline=deadline)
        if page.remote_claims:
            await services.store.remote_owners.claims.restore(page.remote_claims, deadline=deadline)
        restore = services.store.restore_bucket
        writes = (
            restore(b.name, b.created_s, b.owner, b.settings, deadline=deadline)
            for b in page.buckets
        )
        for error in await asyncio.gather(*writes, return_exceptions=True):
            if error is not None:
                raise error
