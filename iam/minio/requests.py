"""Maps a request to the permissions that MinIO requires for it and to MinIO's condition key values."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, Protocol
from urllib.parse import parse_qs

from ..distinguished_names import escape_non_ascii
from ..patterns import OBJECT_TAGS, Context, ContextValue, normalize_condition_key
from .actions import CALLS, S3_ACTIONS

# Request details that an API adds to the context. They are not condition keys, so no policy can name them.
OPERATION = "holdfast:operation"  # the name of the S3 operation, or the path of an `mc admin` call
MAIN_ACTION = "holdfast:main-action"  # the action that AWS requires for that S3 operation
COPY_SOURCE = "holdfast:copy-source"  # the header as the client wrote it
DEFAULT_ENCRYPTION = "holdfast:default-encryption"  # of the bucket, when a write sets a retention
STORED_TAG_KEYS = "holdfast:stored-tag-keys"
# present for every key but the one with its user's name
SERVICE_ACCOUNT = "holdfast:service-account"
# The keys of the request's headers as they are written, from `pair_keys`. MinIO tests these instead of the effect.
STATED_KEYS = "holdfast:stated-keys"
REQUEST_DETAILS = frozenset(
    {
        OPERATION,
        MAIN_ACTION,
        COPY_SOURCE,
        DEFAULT_ENCRYPTION,
        STORED_TAG_KEYS,
        SERVICE_ACCOUNT,
        STATED_KEYS,
    }
)

S3_ARN = "arn:aws:s3:::"
NEVER = ""  # in place of an action: no statement allows it


class Request(Protocol):
    """The fields of `iam.evaluate.Request` that determine MinIO's permissions."""

    @property
    def action(self) -> str: ...
    @property
    def resource(self) -> str: ...
    @property
    def principal(self) -> str: ...
    @property
    def context(self) -> Mapping[str, ContextValue]: ...
    @property
    def permission(self) -> Permission | None: ...


class Permission(NamedTuple):
    """A MinIO action on a resource. A Deny of the action `veto` also denies it.

    With `by_effect`, conditions test what the request does, also where MinIO tests something else.
    """

    action: str
    resource: str
    veto: str = ""
    by_effect: bool = False


# The caller needs all permissions of any one of the alternatives.
Alternatives = tuple[tuple[Permission, ...], ...]

_GET, _PUT, _LIST = "s3:GetObject", "s3:PutObject", "s3:ListBucket"
_GET_POLICY, _PUT_POLICY = "s3:GetBucketPolicy", "s3:PutBucketPolicy"
_COPIES = ("CopyObject", "UploadPartCopy")
_SIGNED_ONLY = ("PutObjectRetention", "PostObject")
_RENAMED = {
    "s3:GetObjectVersion": _GET,
    "s3:GetObjectVersionTagging": "s3:GetObjectTagging",
    "s3:PutObjectVersionTagging": "s3:PutObjectTagging",
    "s3:DeleteObjectVersionTagging": "s3:DeleteObjectTagging",
    "s3:TagResource": "s3:PutBucketTagging",
}
# MinIO authorizes these by the permission to read or write the bucket's policy.
_AS_BUCKET_POLICY = {
    **dict.fromkeys(("s3:PutBucketAcl", "s3:PutObjectAcl", "s3:PutObjectVersionAcl"), _PUT_POLICY),
    **dict.fromkeys(("s3:GetBucketAcl", "s3:GetObjectAcl", "s3:GetObjectVersionAcl"), _GET_POLICY),
    **dict.fromkeys(("s3:GetBucketWebsite", "s3:GetBucketLogging"), _GET_POLICY),
    **dict.fromkeys(("s3:GetAccelerateConfiguration", "s3:GetBucketRequestPayment"), _GET_POLICY),
}
# By main action: what AWS requires in addition for tags and legal holds, and MinIO does not.
_INCLUDED = {
    (_GET, "s3:GetObjectTagging"): _GET,
    (_PUT, "s3:GetObjectTagging"): _GET,
    (_PUT, "s3:PutObjectTagging"): _PUT,
    (_PUT, "s3:PutObjectLegalHold"): _PUT,
}


def pair_keys(keys: Mapping[str, ContextValue]) -> tuple[str, ...]:
    """Returns condition keys as one value, in which normalized names and values alternate."""
    return tuple(
        text
        for name, values in keys.items()
        for value in ((values,) if isinstance(values, str) else values)
        for text in (normalize_condition_key(name), value)
    )


def required_permissions(request: Request) -> Alternatives:
    if request.action.startswith("s3:"):
        alternatives = _required_s3_permissions(request)
        if STATED_KEYS not in request.context and not _is_bulk_deletion(request):
            return alternatives
        # MinIO's values alone would let a copy, a form or a bulk deletion avoid a condition.
        return tuple(
            (*permissions, *(each._replace(by_effect=True) for each in permissions))
            for permissions in alternatives
        )
    call = _context_value(request, OPERATION)
    if (call, request.action) == ("list-access-keys-bulk", "iam:ListUsers"):
        call = "list-users"
    elif (call, request.action) == ("add-user", "iam:AttachUserPolicy"):
        call = "set-user-or-group-policy"
    actions = CALLS.get(call, (NEVER,))
    return tuple((Permission(action, f"{S3_ARN}/"),) for action in actions)


def _required_s3_permissions(request: Request) -> Alternatives:
    operation, main = _context_value(request, OPERATION), _context_value(request, MAIN_ACTION)
    action, resource = request.action, request.resource
    # For users a bucket is "b/", so that "b/*" covers it. In a bucket policy it is "b".
    name, slash, _ = resource.partition("/")
    bucket = f"{name}/" if request.principal else name
    if _is_existence_check(request):
        action = _GET if operation in _COPIES else main
        resource = f"{name}/{_context_value(request, 's3:prefix')}"
    elif action == "s3:ListAllMyBuckets":
        resource = f"{S3_ARN}/"
    elif not slash:
        resource = bucket

    if main == "s3:GetObjectAttributes":
        read = "s3:GetObjectVersion" if request.context.get("s3:VersionId") else _GET
        return ((Permission(read, resource), Permission(f"{read}Attributes", resource)),)
    if action == "s3:ListBucketVersions":
        return (Permission(action, resource),), (Permission(_LIST, resource),)
    if action == "s3:DeleteObjectVersion":
        return ((Permission("s3:DeleteObject", resource, veto=action),),)
    if action in _AS_BUCKET_POLICY:
        return ((Permission(_AS_BUCKET_POLICY[action], bucket),),)
    if operation == "DeleteBucketCors":
        action = "s3:DeleteBucketCors"
    if operation in _SIGNED_ONLY and not request.principal:
        return ((Permission(NEVER, resource),),)
    action = _RENAMED.get(action, action)
    action = _INCLUDED.get((main, action), action)
    if known := S3_ACTIONS.get(action.lower()):
        return ((Permission(known, resource),),)
    # MinIO lacks this setting. It can publish a bucket or its contents, as a bucket policy can.
    guard = _GET_POLICY if action.startswith("s3:Get") else _PUT_POLICY
    return ((Permission(action, resource), Permission(guard, bucket)),)


def _is_existence_check(request: Request) -> bool:
    """AWS reports a missing key only to a caller who may list it; MinIO to every caller who may make the request."""
    main = _context_value(request, MAIN_ACTION)
    return request.action == _LIST and main not in ("", _LIST, "s3:ListAllMyBuckets")


def _is_bulk_deletion(request: Request) -> bool:
    return _context_value(request, OPERATION) == "DeleteObjects"


def _context_value(request: Request, name: str) -> str:
    value = request.context.get(name, "")
    return value if isinstance(value, str) else ""


_USER_NAME = ("aws:userid", "aws:username", "ldap:username")
_OF_LDAP_USERS = {
    **dict.fromkeys(("aws:username", "ldap:username"), "ldap:username"),
    **dict.fromkeys(("aws:userid", "ldap:user"), "ldap:user"),
    **dict.fromkeys(("aws:groups", "ldap:groups"), "ldap:groups"),
}
_EMPTY_WHEN_MISSING = ("aws:referer", "aws:useragent", "s3:signatureversion")
_REQUEST_TAGS, _TAG_KEYS = "s3:requestobjecttag/", "s3:requestobjecttagkeys"
_READS_STORED_TAGS = (_GET, "s3:GetObjectTagging", "s3:DeleteObjectTagging")
_WRITES_TAGS = (_PUT, "s3:PutObjectTagging")
_OF_HEADERS = ("s3:x-amz-", "s3:object-lock-", "s3:requestobj", "s3:if-")
_KEYS_IN_BODY = ("PutObjectTagging", "PutObjectRetention")


class MinioContext(Context):
    """A request's condition keys with the values that MinIO gives them."""

    __slots__ = ("_by_effect", "_inner", "_request")

    def __init__(self, request: Request, inner: Context) -> None:
        super().__init__({})
        self._request, self._inner = request, inner
        self._by_effect = request.permission is not None and request.permission.by_effect

    def charge(self, steps: int) -> None:
        self._inner.charge(steps)

    def get(self, key: str) -> tuple[str, ...]:
        request, inner = self._request, self._inner
        if key in _OF_LDAP_USERS and inner.get("ldap:user"):
            values = inner.get(_OF_LDAP_USERS[key])
            return values if key.endswith("name") else tuple(map(escape_non_ascii, values))
        if key in _USER_NAME:
            return inner.get("aws:username") or ("",)
        if key in _EMPTY_WHEN_MISSING:
            return inner.get(key) or ("",)
        if key == "aws:principaltype" and inner.get(SERVICE_ACCOUNT):
            return ("AssumedRole",)
        if key == "s3:authtype" and not request.principal:
            return ("Anonymous",)
        if key == "s3:versionid":
            if _is_bulk_deletion(request) and not self._by_effect:
                return ("",)
            source = parse_qs(_context_value(request, COPY_SOURCE).partition("?")[2])
            return inner.get(key) or tuple(source.get("versionId", ("",)))
        if key == "s3:x-amz-copy-source":
            return inner.get(COPY_SOURCE) or inner.get(key)
        if self._is_unset_in_minio(key):
            return ()
        if key == "s3:x-amz-server-side-encryption":
            # MinIO has applied the bucket's default by the time it authorizes the retention of a write.
            return self._get_request_key(key) or inner.get(DEFAULT_ENCRYPTION)
        if key == _TAG_KEYS or key.startswith((OBJECT_TAGS, _REQUEST_TAGS)):
            return self._get_tag_values(key)
        return self._get_request_key(key)

    def _get_request_key(self, key: str) -> tuple[str, ...]:
        request = self._request
        if (
            self._by_effect
            or STATED_KEYS not in request.context
            or not key.startswith(_OF_HEADERS)
            or key == "s3:x-amz-content-sha256"
            or _context_value(request, OPERATION) in _KEYS_IN_BODY
        ):
            return self._inner.get(key)
        pairs = request.context[STATED_KEYS]
        return tuple(
            value for name, value in zip(pairs[::2], pairs[1::2], strict=True) if name == key
        )

    def _is_unset_in_minio(self, key: str) -> bool:
        operation = _context_value(self._request, OPERATION)
        if key == "s3:prefix":
            return _is_existence_check(self._request)
        if self._by_effect:
            return False
        if key == "s3:object-lock-remaining-retention-days":
            return _context_value(self._request, MAIN_ACTION) == _PUT
        if operation == "PostObject":  # the fields of a form are not headers
            return key.startswith(("s3:x-amz-", "s3:object-lock-", "s3:requestobj", OBJECT_TAGS))
        return (operation, key) == ("PutObjectLegalHold", "s3:object-lock-legal-hold")

    def _get_tag_values(self, key: str) -> tuple[str, ...]:
        """MinIO has one set of tags under both names: the stored tags in a read, the new tags in a write."""
        main, inner = _context_value(self._request, MAIN_ACTION), self._inner
        name = key.partition("/")[2]
        reads_source = self._by_effect and self._request.action.startswith(_GET)
        if main in _READS_STORED_TAGS or (main == _PUT and reads_source):
            stored = inner.get(OBJECT_TAGS + (name or "*"))  # raises until the tags have been read
            return inner.get(STORED_TAG_KEYS) if key == _TAG_KEYS else stored
        if main in _WRITES_TAGS:
            return self._get_request_key(key if key == _TAG_KEYS else _REQUEST_TAGS + name)
        return () if main else inner.get(key)
