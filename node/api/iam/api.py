"""The ASGI application for the IAM and STS query APIs: form-encoded `POST /` requests on the S3 port.

It reads the form (up to a size limit), looks up the action, authenticates, authorizes, runs the handler and
responds in XML. Identity changes are rare and small, so nothing is streamed.
"""

from __future__ import annotations

import hashlib
import hmac
import uuid
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from iam.delegation import explain_denial
from iam.errors import AuthError
from iam.model import Directory
from iam.sigv4 import AuthKind, PayloadKind, RequestParts, content_sha256_mismatch
from iam.tables import Table
from node.api.http.asgi import STALLED, Receive, Send, with_receive_timeout
from node.api.http.asgi import Scope as Connection
from node.api.http.body_buffer import BodyBuffer
from node.api.iam import authorization, errors, parameters, responses
from node.api.iam.actions import ACTIONS, VERSIONS
from node.api.iam.errors import IamApiError
from node.api.iam.handlers import ldap_sign_on, own_sessions, sign_on
from node.api.iam.types import ActionSpec, IamRequest
from node.api.s3 import cors
from node.api.s3.errors import ErrorResponse, retry_after_headers
from node.base import limits
from node.base.errors import Shed
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import ADMIN
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe import audit
from node.runtime.observe.log import Log, get_logger
from node.runtime.observe.log import request_id as request_ids
from node.runtime.observe.metrics.requests import RequestMetrics
from node.services.identity.callers import ANONYMOUS_CALLER, Caller, SigningScope
from node.services.identity.openid import IdTokenVerifier
from node.services.identity.providers import WEB_IDENTITY
from node.services.identity.service import IdentityService

# IAM is a global service: clients always sign for this region.
_REGIONS = frozenset({"us-east-1"})
_FORM = b"application/x-www-form-urlencoded"
_MINIO_ACTIONS = {**sign_on.ACTIONS, ldap_sign_on.ACTION.name: ldap_sign_on.ACTION}


_HEADERS = (
    (b"Content-Type", b"text/xml"),
    (b"Server", b"Holdfast"),
    (b"Cache-Control", b"no-store"),  # some responses contain secrets
)


@dataclass(slots=True)
class _RequestedAction:
    name: str = "Unknown"
    service: str = "iam"


class IamApi:
    def __init__(
        self,
        identity: Callable[[], IdentityService],
        issuers: IdTokenVerifier,
        guard: Guard,
        metrics: RequestMetrics,
        clock: Clock,
        rng: Rng,
        *,
        trusted_proxies: tuple[str, ...] = (),
        minio_compatible: bool = False,
        cors_origins: tuple[str, ...] = (),
        log: Log | None = None,
    ) -> None:
        """`cors_origins` are the origins whose scripts may read responses, if `minio_compatible`."""
        self._identity = identity
        self._issuers = issuers
        self._guard = guard
        self._bodies = BodyBuffer()
        self._metrics = metrics
        self._clock = clock
        self._rng = rng
        self._trusted_proxies = trusted_proxies
        self._minio_compatible = minio_compatible
        self._cors_origins = cors_origins if minio_compatible else ()
        self._log = log if log is not None else get_logger("query")

    @staticmethod
    def handles(scope: Connection) -> bool:
        """Returns whether the request posts a form or an Action to the root path, which no S3 request does."""
        if scope["method"] != "POST" or scope["raw_path"] != b"/":
            return False
        kind = next((value for name, value in scope["headers"] if name == b"content-type"), b"")
        return bool(kind[: len(_FORM)].lower() == _FORM or b"Action=" in scope["query_string"])

    async def __call__(self, scope: Connection, receive: Receive, send: Send) -> None:
        began = self._clock.monotonic()
        request_id = str(uuid.UUID(bytes=self._rng.bytes(16), version=4))
        request_ids.set(request_id)
        action, code = _RequestedAction(), ""
        headers = [(b"x-amzn-RequestId", request_id.encode()), *_HEADERS]
        if origin := dict(scope["headers"]).get(b"origin"):
            headers += cors.default_headers(self._cors_origins, origin.decode("latin-1"))
        try:
            receive = await self._bodies.prefetch(
                receive, limits.QUERY_BODY_BYTES, ADMIN["query"].total_s
            )
            result = await self._guard.run_with_retries(
                "query",
                "request",
                ADMIN["query"],
                None,
                lambda deadline: self._handle_request(scope, receive, action, deadline),
                deadline=began + ADMIN["query"].total_s,
            )
            status = 200
            text = responses.render_response_xml(action.name, action.service, result, request_id)
        except Exception as error:  # every failure becomes an error document
            response = errors.translate_error(error)
            self._record_error(action.name, request_id, error, response)
            headers += retry_after_headers(response.retry_after_s)
            status, code = response.status, response.code
            text = errors.render_error_xml(response, service=action.service, request_id=request_id)
        headers.append((b"Content-Length", str(len(text)).encode()))
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": text})
        audit.record_result(request_id, status, error=code, sent_bytes=len(text))
        self._metrics.record_request(action.name, status, self._clock.monotonic() - began)

    def _record_error(
        self, name: str, request_id: str, error: Exception, response: ErrorResponse
    ) -> None:
        if isinstance(error, Shed):
            self._metrics.count_load_shedding("query")
        if response.internal:
            self._log.error("unexpected error", action=name, request_id=request_id, exc_info=error)
        else:
            self._log.info(
                "request rejected", action=name, code=response.code, request_id=request_id
            )

    # ---- request handling ------------------------------------------------------------------------
    async def _read_form(self, scope: Connection, receive: Receive) -> tuple[dict[str, Any], bytes]:
        """Returns the parameters from the body and the query string, and the raw body for its digest."""
        body = await read_body(receive, limits.QUERY_BODY_BYTES)
        if body is None:
            raise IamApiError("IncompleteSignature", "The request body is incomplete.")
        if len(body) > limits.QUERY_BODY_BYTES:
            message = f"The request body must not exceed {limits.QUERY_BODY_BYTES} bytes."
            raise IamApiError("ValidationError", message)
        pairs = scope["query_string"].split(b"&")
        query = [part for part in pairs if not part.startswith(b"X-Amz-")]
        both = b"&".join(part for part in (body, *query) if part)
        return parameters.parse_nested_form(both), body

    async def _handle_request(
        self, scope: Connection, receive: Receive, action: _RequestedAction, deadline: float
    ) -> responses.Element | None:
        """Returns the action's result."""
        form, body = await self._read_form(scope, receive)
        spec = _pop_action(form)
        action.name, action.service = spec.name, spec.service
        caller = ANONYMOUS_CALLER
        if spec.signed:
            caller = await self._authenticate(scope, spec, body, deadline)
        if spec.name == "AssumeRole" and await self._asks_for_own_permissions(form, deadline):
            spec, given = own_sessions.ACTION, own_sessions.parse_parameters(form)
        elif self._asks_for_provider_policies(spec, form):
            spec, given = sign_on.ACTIONS[spec.name], sign_on.parse_parameters(form)
        elif spec is ldap_sign_on.ACTION:
            given = ldap_sign_on.parse_parameters(form)
        else:
            given = parameters.parse_parameters(form, spec.parameters, spec.unsupported)
        directory = await self._identity().get_directory(deadline=deadline)
        audit.record_action(f"{spec.service}:{spec.name}", given)
        identities = directory.directories_by_account.get(caller.principal.account)
        now_s = self._clock.now()
        call = IamRequest(
            caller=caller,
            params=_use_stored_name_case(given, identities),
            identity=self._identity(),
            issuers=self._issuers,
            directory=directory,
            deadline=deadline,
            now_s=now_s,
            context=authorization.global_condition_keys(scope, self._trusted_proxies, now_s),
        )
        if not spec.skips_authorization:
            self._authorize(call, spec)
        return await spec.handler(call)

    def _asks_for_provider_policies(self, spec: ActionSpec, form: Mapping[str, Any]) -> bool:
        if spec.name == WEB_IDENTITY:
            return bool(self._identity().sign_on.providers) and sign_on.names_no_iam_role(form)
        return spec.name == sign_on.CLIENT_GRANTS

    async def _asks_for_own_permissions(self, form: Mapping[str, Any], deadline: float) -> bool:
        """Returns whether an AssumeRole request has MinIO's form and that form is enabled."""
        if "RoleArn" not in form and not self._minio_compatible:
            raise IamApiError(
                "ValidationError",
                "The request must contain the parameter RoleArn, unless the server has "
                "HOLDFAST_COMPATIBILITY=minio.",
            )
        if "RoleArn" not in form or not self._minio_compatible:
            return self._minio_compatible
        replica = self._identity().replica
        # Another node may have just created the role, whose permissions may be fewer than the caller's.
        for read in (replica.get_current_snapshot, replica.read_fresh_snapshot):
            if not own_sessions.names_no_role(form, (await read(deadline=deadline)).directory):
                return False
        return True

    async def _authenticate(
        self, scope: Connection, spec: ActionSpec, body: bytes, deadline: float
    ) -> Caller:
        digest = hashlib.sha256(body).hexdigest()
        parts = RequestParts("POST", scope["raw_path"], scope["query_string"], scope["headers"])
        signing_scope = SigningScope(services=(spec.service,), regions=_REGIONS)
        found = await self._identity().authenticate(
            parts, deadline=deadline, scope=signing_scope, payload_sha256=digest
        )
        if found.auth.kind is not AuthKind.HEADER:
            raise IamApiError(
                "MissingAuthenticationToken", "Request is missing Authentication Token"
            )
        if found.auth.payload is PayloadKind.SIGNED:
            if not hmac.compare_digest(found.auth.payload_sha256, digest):
                raise content_sha256_mismatch(found.auth.payload_sha256, digest)
        elif found.auth.payload is not PayloadKind.UNSTATED:
            raise AuthError("SignatureDoesNotMatch", "The signature must cover the request body.")
        audit.record_caller(found.caller.principal.arn, found.caller.access_key)
        return found.caller

    def _authorize(self, call: IamRequest, spec: ActionSpec) -> None:
        if denied := authorization.find_denied_permission(call, spec):
            raise IamApiError(
                "AccessDenied",
                f"User: {call.caller.principal.arn} is not authorized to perform: "
                f"{authorization.describe_denied_permission(spec, denied)}"
                f"{explain_denial(call.caller.principal, denied.action)}",
            )


async def read_body(receive: Receive, max_bytes: int) -> bytes | None:
    """Returns the body, or None if it is incomplete. Stops reading as soon as it is longer than `max_bytes`."""
    receive = with_receive_timeout(receive)
    body = bytearray()
    while True:
        message = await receive()
        if message["type"] in (STALLED, "http.disconnect"):
            return None
        body += message.get("body", b"")
        if len(body) > max_bytes or not message.get("more_body", False):
            return bytes(body)


def _pop_action(form: dict[str, Any]) -> ActionSpec:
    name, version = form.pop("Action", ""), form.pop("Version", "")
    if not isinstance(name, str) or not name:
        raise IamApiError("MissingAction", "The request must contain the parameter Action.")
    spec = ACTIONS.get(name) or _MINIO_ACTIONS.get(name)
    if spec is None or version not in ("", VERSIONS[spec.service]):
        raise IamApiError(
            "InvalidAction",
            f"Could not find operation {name[:128]} for version {str(version)[:32]}",
        )
    return spec


def _use_stored_name_case(
    parameters: Mapping[str, Any], directory: Directory | None
) -> Mapping[str, Any]:
    """Replaces user, group and role names with their stored spelling, because IAM names ignore case."""
    if directory is None:
        return parameters
    found = dict(parameters)
    indexes: tuple[Table[Any], ...] = (
        directory.user_index,
        directory.group_index,
        directory.role_index,
    )
    for parameter, index in zip(("UserName", "GroupName", "RoleName"), indexes, strict=True):
        name = found.get(parameter)
        if name and name not in index:
            found[parameter] = min(index.list_spellings(name), default=name)
    return found
