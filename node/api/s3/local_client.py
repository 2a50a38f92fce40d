"""In-process S3 client for callers that the console or an admin API has already authenticated.

It uses the same operations, authorization, condition keys and handlers as HTTP requests. The console has no other
access to objects.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from iam.claim import Authentication, AuthKind
from iam.errors import AuthError
from iam.patterns import UNREAD, KeyNotRead
from node.api.http.asgi import Message, Receive, Scope, with_receive_timeout
from node.api.http.proxies import resolve_client_origin, resolve_tls_version
from node.api.s3 import errors
from node.api.s3.access_log import format_log_line
from node.api.s3.authorization import acl, effect_keys
from node.api.s3.authorization.condition_keys import set_condition_keys
from node.api.s3.authorization.principal_ids import POLICY
from node.api.s3.authorization.reauthorization import check_download, check_upload
from node.api.s3.handlers import bucket_listing, buckets, moving, objects, self_copy
from node.api.s3.handlers.steps.events import publishing_bucket_event
from node.api.s3.handlers.steps.object_records import read_object_record
from node.api.s3.handlers.steps.run_handler import authorize_operation, run_handler
from node.api.s3.key_spellings import AS_SPELLED
from node.api.s3.messages import header_support
from node.api.s3.operations.table import OPERATIONS
from node.api.s3.routing import headers_to_dict
from node.api.s3.types import BodyKind, Operation, Reply, Request, ResourceLevel, S3Services
from node.base.errors import CodedError, HoldfastError, NoSuchBucket
from node.base.limits import CONSOLE_PAGE, OPEN_TIMEOUT_S
from node.base.model.buckets import BucketInfo, BucketPage
from node.base.model.encryption import master_key_name
from node.base.model.listings import ListRequest, ObjectListing
from node.base.model.names import check_bucket_name, check_object_key
from node.base.model.objects import MetadataEdit, ObjectReader
from node.base.model.versions import NULL
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.runtime.guard.shares import Share
from node.runtime.observe.log import request_id as request_ids
from node.services.identity.account_shares import get_caller_share
from node.services.identity.callers import ANONYMOUS_CALLER, AuthenticatedRequest, Caller
from node.services.identity.revocation import Check, refresh_caller, while_authorized

_OPERATIONS: Mapping[str, Operation] = {row.name: row for row in OPERATIONS}
# The calling API has authenticated the request, so there is no signature.
_ALREADY_AUTHENTICATED = Authentication(kind=AuthKind.ANONYMOUS)
# Headers copied from the caller's request.
_SAME_HEADERS = ("user-agent", "referer", "host", "content-length", "content-type")

_OF_BUCKETS = (ResourceLevel.BUCKET, ResourceLevel.OBJECT)
_SMALL = (BodyKind.NONE, BodyKind.XML)
_NOTHING: Mapping[str, str] = {}
# The condition keys that are not known before the user acts. The browser sends uploads to presigned URLs.
_NOT_KNOWN_YET = (
    *effect_keys.OBJECT_KEYS,
    effect_keys.TAG_NAMES,
    effect_keys.TAG_PREFIX,
    *(f"s3:{name}" for name in ("if-match", "if-none-match", effect_keys.COPY_SOURCE)),
    *(f"s3:{name}" for name in ("prefix", "delimiter", "max-keys", "LocationConstraint")),
    *(f"s3:{name}" for name in ("authType", "signatureversion", "signatureAge")),
)

type RequestHandler[T] = Callable[[Request], Awaitable[T]]


class BucketAccess(NamedTuple):
    info: BucketInfo
    can_read: bool
    can_write: bool


class LocalS3Client:
    """Runs S3 operations in process on behalf of an authenticated `caller`, whose HTTP request is `scope`."""

    def __init__(self, services: S3Services) -> None:
        self.services = services

    def get_share(self, caller: Caller) -> Share | None:
        return get_caller_share(self.services.identity, caller)

    # ---- buckets --------------------------------------------------------------------------------------
    async def list_buckets(
        self, scope: Scope, caller: Caller, after: str = "", *, deadline: float
    ) -> BucketPage[tuple[BucketInfo, bool]]:
        """Returns a page of the visible buckets of the caller's account, with whether the caller may list each.

        Without s3:ListAllMyBuckets, only the buckets whose objects the caller may list are visible.
        """
        request = self._build_request("ListBuckets", scope, caller, deadline=deadline)
        can_list_all = True
        try:
            await authorize_operation(request, _OPERATIONS["ListBuckets"])
            await request.authorize("s3:ListAllMyBuckets", "")
        except AuthError:
            can_list_all = False
        # The condition keys of a top-level listing.
        request.context = {**request.context, "s3:prefix": "", "s3:delimiter": "/"}

        async def select(info: BucketInfo) -> tuple[BucketInfo, bool] | None:
            can_list = await self.services.authorizer.may_list_objects(request, info)
            return (info, can_list) if can_list or can_list_all else None

        until = bucket_listing.compute_page_time_limit(request)
        return await bucket_listing.select_account_buckets(
            request, select, after, CONSOLE_PAGE, until=until
        )

    async def list_bucket_access(
        self, scope: Scope, caller: Caller, after: str, *, deadline: float
    ) -> BucketPage[BucketAccess]:
        """Returns a page of the buckets of the caller's account that the caller may list.

        With MinIO compatibility, it suffices to read a bucket's location or to write to its top level.
        """
        request = self._build_request("ListBuckets", scope, caller, deadline=deadline)
        await authorize_operation(request, _OPERATIONS["ListBuckets"])
        request.context = {**request.context, "s3:prefix": "", "s3:delimiter": "/"}
        authorizer, as_minio = self.services.authorizer, self.services.minio_compatible
        may_read = authorizer.is_bucket_visible if as_minio else authorizer.may_list_objects

        async def select(info: BucketInfo) -> BucketAccess | None:
            can_read, can_write = caller.is_root or await may_read(request, info), False
            with suppress(AuthError, CodedError, NoSuchBucket):
                await authorizer.authorize(request, "s3:PutObject", info.name, "", "")
                can_write = True
            is_shown = can_read or (as_minio and can_write)
            return BucketAccess(info, can_read, can_write) if is_shown else None

        return await bucket_listing.select_account_buckets(
            request, select, after, CONSOLE_PAGE, until=deadline
        )

    async def create_bucket(
        self, scope: Scope, caller: Caller, bucket: str, *, deadline: float
    ) -> BucketInfo:
        request = self._build_request("CreateBucket", scope, caller, bucket, deadline=deadline)

        async def create(request: Request) -> BucketInfo:
            async with publishing_bucket_event(request, "BucketCreated:*"):
                return await request.store.create_bucket(bucket, caller.owner, deadline=deadline)

        return await self._authorize_and_run(request, create)

    async def delete_bucket(
        self, scope: Scope, caller: Caller, bucket: str, *, deadline: float
    ) -> None:
        request = self._build_request("DeleteBucket", scope, caller, bucket, deadline=deadline)
        await self._authorize_and_run(request, buckets.delete_bucket)

    async def head_bucket(
        self, scope: Scope, caller: Caller, bucket: str, *, deadline: float
    ) -> BucketInfo:
        request = self._build_request("HeadBucket", scope, caller, bucket, deadline=deadline)
        head = self.services.store.head_bucket
        return await self._authorize_and_run(request, lambda _: head(bucket, deadline=deadline))

    async def is_bucket_public(self, info: BucketInfo, *, deadline: float) -> bool:
        """Returns whether the bucket's policy or ACL grants public access that Block Public Access does not stop."""
        if info.settings:
            await asyncio.sleep(0)  # a list of buckets may parse thousands of policies
        rules = await self.services.authorizer.access_rules_from_info(info, deadline=deadline)
        by_policy = rules.policy_is_public and "RestrictPublicBuckets" not in rules.blocked
        acls_count = rules.acls_enabled and "IgnorePublicAcls" not in rules.blocked
        return by_policy or (acls_count and acl.is_public_acl(rules.acl))

    async def check_master_key_usable(
        self, scope: Scope, caller: Caller, bucket: str, key_id: str, *, deadline: float
    ) -> None:
        """Raises the error that uploads would get if this master key were the bucket's default."""
        operation = "PutBucketEncryption"
        request = self._build_request(operation, scope, caller, bucket, deadline=deadline)
        await authorize_operation(request, _OPERATIONS[operation])
        info = await request.load_bucket_info()
        await request.store.check_master_key_usable(info, master_key_name(key_id))

    async def authorize(
        self, scope: Scope, caller: Caller, operation: str, bucket: str, *, deadline: float
    ) -> Request:
        """Authorizes a bucket operation without running it, and returns the request for further checks."""
        request = self._build_request(operation, scope, caller, bucket, deadline=deadline)
        await authorize_operation(request, _OPERATIONS[operation])
        return request

    async def might_allow(
        self,
        scope: Scope,
        caller: Caller,
        row: Operation,
        bucket: str,
        key: str,
        *,
        own_policies_only: bool = False,
        deadline: float,
    ) -> bool:
        """Returns False if the operation would be denied, whatever its headers, its body and the object's tags.

        With `own_policies_only`, the bucket need not exist.
        """
        try:
            request = self._build_request(row.name, scope, caller, bucket, key, deadline=deadline)
        except CodedError:  # no such name can exist
            return False
        request.is_forecast = True
        request.operation = replace(row, conditions=None)  # they are read from the body
        set_condition_keys(request)
        request.effect_keys = dict.fromkeys(_NOT_KNOWN_YET, UNREAD)
        authorizer = self.services.authorizer
        version = NULL if row.action == row.version_action else ""
        try:
            if own_policies_only:
                path = f"{bucket}/{key}" if key else bucket
                await authorizer.authorize_without_bucket(request, row.action, path)
            elif not key:
                await request.authorize(row.action, bucket)
            elif not await authorizer.may_read_object(
                request, row.action, bucket, key, version, None
            ):
                rules = await authorizer.load_access_rules(request)
                return rules.acls_enabled and row.action == "s3:GetObject"  # by an object's ACL
        except KeyNotRead:
            return True
        except AuthError, CodedError:
            return False
        return True

    async def list_policy_documents(
        self, caller: Caller, bucket: str, *, deadline: float
    ) -> list[str]:
        """Returns the policies that name what the caller may use in the bucket ("": none). Never show them."""
        principal = caller.principal
        texts = [*self.services.identity.list_own_policies(caller), principal.key_policy]
        if principal.session is not None:
            texts.append(principal.session.policy)
        if bucket:
            info = await self.services.store.get_cached_bucket(bucket, deadline=deadline)
            texts.append(info.settings.get(POLICY, ""))
        return [text for text in texts if text]

    async def is_object_public(
        self,
        scope: Scope,
        scheme: str,
        bucket: str,
        key: str,
        record: Record | None = None,
        *,
        deadline: float,
    ) -> bool:
        """Returns whether a GET without credentials would be allowed. `record` stands in for the stored object."""
        request = self._build_request(
            "GetObject", scope, ANONYMOUS_CALLER, bucket, key, deadline=deadline
        )
        request.scheme, request.headers = scheme, {}
        set_condition_keys(request)
        authorizer = self.services.authorizer
        if (await authorizer.load_access_rules(request)).requester_pays:
            return False
        return await authorizer.may_read_object(request, "s3:GetObject", bucket, key, "", record)

    async def run_operation(
        self,
        scope: Scope,
        caller: Caller,
        operation: str,
        bucket: str,
        key: str = "",
        *,
        query: Mapping[str, str] = _NOTHING,
        headers: Mapping[str, str] = _NOTHING,
        document: bytes = b"",
        deadline: float,
    ) -> Reply:
        """Runs any bucket or object operation whose request and response bodies are small documents."""
        row = _OPERATIONS.get(operation)
        is_small = row is not None and row.level in _OF_BUCKETS and row.body in _SMALL
        if row is None or not is_small or not row.implemented:
            raise CodedError(
                "InvalidRequest", f"{operation[:100]} is not available through this API"
            )
        if (row.level is ResourceLevel.OBJECT) != bool(key):
            raise CodedError("InvalidRequest", f"{operation} takes {'a' if not key else 'no'} key")
        required = row.required_query_parameters
        if unknown := query.keys() - required - row.optional:
            raise CodedError(
                "InvalidRequest", f"{operation} does not accept the parameter {min(unknown)[:100]}"
            )
        header_support.reject_unsupported_headers(headers)
        request = self._build_request(operation, scope, caller, bucket, key, deadline=deadline)
        request.query = {**dict.fromkeys(required, ""), **query}
        if operation == "DeleteObjects":  # the only handler that resolves keys itself
            request.query[AS_SPELLED] = "true"
        request.headers |= headers
        request.document = document
        return await self._authorize_and_run(request, row.handler)

    # ---- objects --------------------------------------------------------------------------------------
    async def list_objects(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        page: ListRequest,
        *,
        deadline: float,
    ) -> ObjectListing:
        request = self._build_request("ListObjects", scope, caller, bucket, deadline=deadline)
        request.query = {
            "prefix": page.prefix,
            "delimiter": page.delimiter,
            "max-keys": str(page.limit),
        }
        return await self._authorize_and_run(
            request, lambda _: request.store.list_objects(bucket, page, deadline=deadline)
        )

    async def get_object(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        *,
        version: str = "",
        byte_range: str = "",
        deadline: float,
    ) -> tuple[ObjectReader, Check]:
        """Opens an object, and returns it with the check for `while_authorized`. `byte_range` is a Range header."""
        # A zip download opens objects long after its caller was authenticated.
        now_s = self.services.clock.now()
        caller = refresh_caller(self.services.identity, caller, now_s, is_transfer=True)
        request = self._build_request("GetObject", scope, caller, bucket, key, deadline=deadline)
        request.query = {"versionId": version} if version else {}
        if byte_range:
            request.headers["range"] = byte_range
        reply = await self._authorize_and_run(request, objects.get_object)
        assert reply.reading is not None, "a successful GET returns an open object"
        return reply.reading, partial(check_download, request, reply.reading.record)

    async def put_object(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        receive: Receive,
        *,
        upload_id: str = "",
        part: int = 0,
        deadline: float,
    ) -> str:
        """Stores the caller's request body as an object, or as a part of `upload_id`. Returns the ETag."""
        operation = "UploadPart" if upload_id else "PutObject"
        request = self._build_request(operation, scope, caller, bucket, key, deadline=deadline)
        if upload_id:
            request.query = {"uploadId": upload_id, "partNumber": str(part)}
        if condition := headers_to_dict(scope["headers"]).get("if-none-match"):
            request.headers["if-none-match"] = condition
        request.receive = with_receive_timeout(receive)
        async with while_authorized(self.services.clock, partial(check_upload, request)):
            reply = await self._authorize_and_run(request, _OPERATIONS[operation].handler)
        return dict(reply.headers)[b"ETag"].decode().strip('"')

    async def copy_onto_itself(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        edit: MetadataEdit,
        *,
        version: str = "",
        accept_standard_class: bool = False,
        deadline: float,
    ) -> None:
        """Writes a version ("": the current one) again as the current object; see node.api.s3.handlers.self_copy."""
        reading = self._build_request("HeadObject", scope, caller, bucket, key, deadline=deadline)
        reading.query = {"versionId": version} if version else {}
        source = await self._authorize_and_run(reading, read_object_record)
        request = self._build_request("CopyObject", scope, caller, bucket, key, deadline=deadline)
        request.headers.pop("content-type", None)  # the type of the console's own request
        request.headers |= await self_copy.build_copy_headers(request, source, version, edit)

        async def copy(request: Request) -> None:
            if not accept_standard_class:
                self_copy.reject_transitioned_object(source)
            await self_copy.copy_onto_itself(request, source, version)

        await self._authorize_and_run(request, copy)

    async def copy_or_move(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        order: moving.CopyOrder,
        *,
        deadline: float,
    ) -> None:
        """Copies the current version, and for a move then deletes it; see node.api.s3.handlers.moving."""
        if (bucket, key) == (order.bucket, order.key):
            raise CodedError("InvalidRequest", "The new name is the same as the old one.")

        def build(operation: str, bucket: str, key: str) -> Request:
            # The copy may take hours, so the deletion needs its own time limit and the current permissions.
            clock = self.services.clock
            current = refresh_caller(self.services.identity, caller, clock.now(), is_transfer=True)
            until = deadline if operation == "CopyObject" else clock.monotonic() + OPEN_TIMEOUT_S
            request = self._build_request(operation, scope, current, bucket, key, deadline=until)
            request.headers.pop("content-type", None)  # the type of the console's own request
            return request

        source = await self._authorize_and_run(build("HeadObject", bucket, key), read_object_record)
        moving.reject_uncopyable(source)

        def build_deletion() -> Request:
            request = build("DeleteObject", bucket, key)
            request.headers["if-match"] = f'"{source.etag}"'
            return request

        if order.move:
            deleting = build_deletion()
            await authorize_operation(deleting, _OPERATIONS["DeleteObject"])
            await moving.reject_unmovable(deleting, source)
        keeps_acl = order.move and bucket == order.bucket
        copying = build("CopyObject", order.bucket, order.key)
        copying.headers |= await moving.build_copy_headers(
            copying, bucket, key, source, keeps_acl=keeps_acl, overwrite=order.overwrite
        )

        async def copy(request: Request) -> None:
            if not order.accept_public:
                is_public = partial(self.is_object_public, scope, deadline=request.deadline)
                new = source if keeps_acl else records.replace(source, owner="", system={})
                for scheme in ("https", "http"):
                    if await is_public(
                        scheme, order.bucket, order.key, new
                    ) and not await is_public(scheme, bucket, key, source):
                        raise CodedError("WouldBePublic", "The destination would make it public.")
            await moving.copy_once(request, source, keeps_acl=keeps_acl)

        await self._authorize_and_run(copying, copy)
        if order.move:
            delete = partial(moving.delete_if_unchanged, source=source)
            await self._authorize_and_run(build_deletion(), delete)

    async def delete_object(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        key: str,
        *,
        version: str = "",
        deadline: float,
    ) -> None:
        request = self._build_request("DeleteObject", scope, caller, bucket, key, deadline=deadline)
        request.query = {"versionId": version} if version else {}
        await self._authorize_and_run(request, objects.delete_object)

    # ---- helpers ---------------------------------------------------------------------------------
    async def _authorize_and_run[T](self, request: Request, handler: RequestHandler[T]) -> T:
        """Authorizes and runs the handler, and records the outcome in the bucket's access log."""
        assert request.operation is not None
        clock, code, status, sent_bytes = self.services.clock, "", 200, 0
        began = clock.monotonic()
        try:
            await authorize_operation(request, request.operation)
            result = await run_handler(request, handler)
            if isinstance(result, Reply):
                status = result.status
                sent_bytes = result.reading.end - result.reading.start if result.reading else 0
            return result
        except Exception as error:
            fault = errors.to_error_response(error)
            code, status = fault.code, fault.status
            raise
        finally:
            seconds = clock.monotonic() - began
            with suppress(HoldfastError):  # there is no access log before the cluster is ready
                request.store.log_access(
                    request.bucket,
                    lambda info: format_log_line(
                        request,
                        info,
                        status=status,
                        code=code,
                        sent_bytes=sent_bytes,
                        seconds=seconds,
                        first_byte_s=None,
                    ),
                )

    def _build_request(
        self,
        name: str,
        scope: Scope,
        caller: Caller,
        bucket: str = "",
        key: str = "",
        *,
        deadline: float,
    ) -> Request:
        if _OPERATIONS[name].level is not ResourceLevel.SERVICE:
            check_bucket_name(bucket)
            check_object_key(key)
        services = self.services
        client_ip, scheme = resolve_client_origin(scope, services.trusted_proxies)
        given = headers_to_dict(scope["headers"])
        request = Request(
            method=_OPERATIONS[name].method,
            raw_path=scope["path"].encode(),
            raw_query=scope["query_string"],
            header_list=[],
            receive=_receive_empty_body,
            services=services,
            request_id=request_ids.get() or services.rng.bytes(8).hex().upper(),
            client_ip=client_ip,
            scheme=scheme,
            tls_version=resolve_tls_version(scope, client_ip),
            headers={header: given[header] for header in _SAME_HEADERS if header in given},
            bucket=bucket,
            key=key,
            operation=_OPERATIONS[name],
            deadline=deadline,
            auth=AuthenticatedRequest(
                caller=caller, verification=None, auth=_ALREADY_AUTHENTICATED
            ),
            caller=caller,
        )
        request.store = services.store
        return request


async def _receive_empty_body() -> Message:
    return {"type": "http.request", "body": b"", "more_body": False}
