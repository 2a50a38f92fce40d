"""Handlers for static website hosting: the configuration, and the pages served at BUCKET.<website domain>.

Website requests are anonymous, and are authorized like any other anonymous request.
"""

from __future__ import annotations

from http import HTTPStatus

from iam.errors import AuthError
from node.api.http.asgi import Headers
from node.api.s3 import errors, website
from node.api.s3.errors import ErrorResponse
from node.api.s3.handlers import objects
from node.api.s3.handlers.bucket_configuration import BucketSubresource
from node.api.s3.handlers.steps.run_handler import run_handler
from node.api.s3.messages import headers as wire
from node.api.s3.types import Reply, Request
from node.api.s3.website import WebsiteConfig
from node.base.errors import ClientError, CodedError, HoldfastError
from node.base.model.names import check_object_key
from node.base.xml_writer import element, elements, replace_illegal_characters

CONFIGURATION = BucketSubresource(
    setting=website.WEBSITE,
    root="WebsiteConfiguration",
    grammar=website.GRAMMAR,
    check=website.validate_website_config,
    missing=(
        "NoSuchWebsiteConfiguration",
        "The specified bucket does not have a website configuration",
    ),
)


async def put_website(request: Request) -> Reply:
    if not request.services.website_domain:
        raise CodedError(
            "NotImplemented",
            "Static website hosting is disabled. An operator must set HOLDFAST_WEBSITE_DOMAIN to enable it.",
        )
    return await CONFIGURATION.put(request)


async def serve_page(request: Request) -> Reply:
    asked, site = request.key, WebsiteConfig()
    try:
        site = await _load_config(request)
        return await _serve_path(request, site)
    except (AuthError, HoldfastError) as error:
        fault = errors.to_error_response(error)
        rule = site.find_rule(asked, fault.status)
        if rule is not None:
            return _reply_for_redirect_rule(request, rule.redirect, asked, rule.prefix)
        if fault.status in (304, 412, 416) or fault.status >= 500:
            raise
    return await _serve_error_document(request, site, fault) or _render_error_page(request, fault)


async def _load_config(request: Request) -> WebsiteConfig:
    info = await request.load_bucket_info()
    text = info.settings.get(website.WEBSITE)
    if text is None:
        raise CodedError(*CONFIGURATION.missing)
    return website.parse_stored_website_config(text)


async def _serve_path(request: Request, site: WebsiteConfig) -> Reply:
    key = request.key
    if site.redirect_all is not None:
        return _reply_for_redirect_rule(request, site.redirect_all, key)
    rule = site.find_rule(key, 0)
    if rule is not None:
        return _reply_for_redirect_rule(request, rule.redirect, key, rule.prefix)
    folder = not key or key.endswith("/")
    try:
        return await _serve_object_or_redirect(request, key + site.index if folder else key)
    except (AuthError, ClientError) as error:
        missing = errors.to_error_response(error).status in (403, 404)
        if folder or not missing or not await _is_object_readable(request, f"{key}/{site.index}"):
            raise
    return _redirect_reply(website.key_to_url_path(f"{key}/"), 302)


async def _serve_object_or_redirect(request: Request, key: str) -> Reply:
    check_object_key(key)  # the index suffix may make the key too long
    request.key = key
    await request.authorize("s3:GetObject", request.bucket, key)
    handler = objects.head_object if request.method == "HEAD" else objects.get_object
    reply = await run_handler(request, handler)
    location = dict(reply.headers).get(wire.REDIRECT_LOCATION.encode())
    if location is None:
        return reply
    if reply.reading is not None:
        await reply.reading.close()
    return Reply(status=301, headers=[(b"Location", location)])


async def _is_object_readable(request: Request, key: str) -> bool:
    try:
        check_object_key(key)
        await request.authorize("s3:GetObject", request.bucket, key)
        await request.store.head(request.bucket, key, deadline=request.deadline)
    except AuthError, ClientError:
        return False
    return True


async def _serve_error_document(
    request: Request, site: WebsiteConfig, fault: ErrorResponse
) -> Reply | None:
    if not site.error_key:
        return None
    request.headers = {}  # ranges and conditions applied to the original object
    try:
        reply = await _serve_object_or_redirect(request, site.error_key)
    except AuthError, ClientError:
        return None
    if reply.status == 200:  # a redirect keeps its status
        reply.status = fault.status
    return reply


def _render_error_page(request: Request, fault: ErrorResponse) -> Reply:
    title = f"{fault.status} {HTTPStatus(fault.status).phrase}"
    details = (
        f"Code: {fault.code}",
        f"Message: {fault.message}",
        f"RequestId: {request.request_id}",
    )
    items = [element("li", replace_illegal_characters(line)) for line in details]
    html = element("html", elements(head=elements(title=title), body=elements(h1=title, ul=items)))
    headers: Headers = [(b"Content-Type", b"text/html; charset=utf-8")]
    body = html.encode("<!DOCTYPE html>\n") + b"\n"
    return Reply(status=fault.status, headers=headers, body=body)


def _reply_for_redirect_rule(
    request: Request, redirect: website.Redirect, key: str, matched_prefix: str = ""
) -> Reply:
    location = redirect.build_location(key, matched_prefix, request.host)
    return _redirect_reply(location, redirect.status)


def _redirect_reply(location: str, status: int) -> Reply:
    return Reply(status=status, headers=[(b"Location", location.encode("latin-1", "replace"))])
