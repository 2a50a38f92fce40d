"""Authorizes the source of a copy like a download of it, and the copied tags like those of an upload."""

from __future__ import annotations

from node.api.s3.authorization import effect_keys
from node.api.s3.authorization.inherited_keys import set_inherited_keys
from node.api.s3.authorization.reauthorization import check_found_bucket, check_found_object
from node.api.s3.messages import headers as wire
from node.api.s3.response_fields import parse_version_id
from node.api.s3.types import Request
from node.base.model import names
from node.base.protocol.record import Record


class CopySource:
    """The object in a request's x-amz-copy-source. `version` is "" for the current one."""

    def __init__(self, request: Request) -> None:
        text = request.headers.get(effect_keys.COPY_SOURCE, "")
        self.bucket, self.key, version = wire.parse_copy_source(text)
        names.check_bucket_name(self.bucket)
        names.check_object_key(self.key)
        self.version = parse_version_id(version or None)
        self._writing = request
        self._reading = effect_keys.as_source_read(request)
        self._action = "s3:GetObjectVersion" if self.version else "s3:GetObject"

    async def authorize(self) -> None:
        request = self._reading
        await request.authorize(self._action, self.bucket, self.key, self.version)
        if expected := request.headers.get("x-amz-source-expected-bucket-owner"):
            await request.services.authorizer.check_expected_owner(request, self.bucket, expected)

    async def check_found(self, found: Record) -> None:
        if self.bucket == self._writing.bucket:
            await check_found_bucket(self._writing, found)
        await check_found_object(self._reading, self.key, found)

    async def authorize_copied_tags(self, found: Record) -> None:
        """Authorizes the write again with the tags that it stores, which may have changed since it began."""
        request = self._writing
        set_inherited_keys(request, effect_keys.tag_keys(found.tags))
        actions = request.key_actions
        if found.tags:
            await self._reading.authorize(
                f"{self._action}Tagging", self.bucket, self.key, self.version
            )
            actions += ("s3:PutObjectTagging",)
        for action in actions:
            await request.authorize(action, request.bucket, request.key)
