"""Parses a bucket's website configuration: its index document, error document and redirect rules."""

from __future__ import annotations

import re
from dataclasses import dataclass
from urllib.parse import quote
from xml.etree.ElementTree import Element

from iam.sized_cache import parsed_text_cache
from node.api.s3.messages import codec, xml_bodies, xml_schema
from node.base.errors import CodedError

WEBSITE = "website"  # name of the bucket setting
MAX_RULES = 50
GRAMMAR = {
    "WebsiteConfiguration": "ErrorDocument? IndexDocument? RedirectAllRequestsTo? RoutingRules?",
    "ErrorDocument": "Key",
    "IndexDocument": "Suffix",
    "RedirectAllRequestsTo": "HostName Protocol?",
    "RoutingRules": "RoutingRule*",
    "RoutingRule": "Condition? Redirect",
    "Condition": "HttpErrorCodeReturnedEquals? KeyPrefixEquals?",
    "Redirect": "HostName? HttpRedirectCode? Protocol? ReplaceKeyPrefixWith? ReplaceKeyWith?",
}

_HOST = re.compile(r"[A-Za-z0-9._-]{1,253}(:\d{1,5})?")


@dataclass(frozen=True, slots=True, kw_only=True)
class Redirect:
    """A redirect target. An empty `host` or `protocol` keeps that of the request."""

    host: str = ""
    protocol: str = ""
    status: int = 301
    key: str | None = None  # replaces the whole key
    prefix: str | None = None  # replaces the prefix that the rule matched

    def build_location(self, key: str, matched_prefix: str, own_host: str) -> str:
        """Returns the Location for a request for `key`, of which the rule matched the prefix `matched_prefix`."""
        if self.key is not None:
            target = _build_redirect_path(self.key, "")
        elif self.prefix is not None:
            target = _build_redirect_path(self.prefix, key[len(matched_prefix) :])
        else:
            target = key_to_url_path(key)
        if not self.host and not self.protocol:
            return target
        scheme = f"{self.protocol}:" if self.protocol else ""
        return f"{scheme}//{self.host or own_host}{target}"


@dataclass(frozen=True, slots=True, kw_only=True)
class RoutingRule:
    """A redirect rule. `error` is the HTTP status that it applies to, or 0 if it applies before the lookup."""

    prefix: str
    error: int
    redirect: Redirect


@dataclass(frozen=True, slots=True, kw_only=True)
class WebsiteConfig:
    """A validated website configuration."""

    index: str = ""
    error_key: str = ""
    redirect_all: Redirect | None = None
    rules: tuple[RoutingRule, ...] = ()

    def find_rule(self, key: str, error: int) -> RoutingRule | None:
        fits = (rule for rule in self.rules if rule.error == error and key.startswith(rule.prefix))
        return next(fits, None)


def key_to_url_path(key: str) -> str:
    """Returns a key as a URL path. A leading slash is escaped, so that the path cannot name another host."""
    path = codec.percent_encode(key)
    return f"/%2F{path[1:]}" if path.startswith("/") else f"/{path}"


def _build_redirect_path(replacement: str, rest: str) -> str:
    """Returns the URL path for a rule's replacement, followed by the rest of the requested key.

    A `?` or `#` in the replacement starts a query or a fragment, as on AWS. The requested key is always escaped.
    """
    start = re.search("[?#]", replacement)
    if start is None:
        return key_to_url_path(replacement + rest)
    path, tail = replacement[: start.start()], replacement[start.start() :]
    return (
        key_to_url_path(path) + quote(tail, safe="!#$%&'()*+,/:;=?@") + codec.percent_encode(rest)
    )


@parsed_text_cache(256)
def parse_stored_website_config(text: str) -> WebsiteConfig:
    return validate_website_config(xml_bodies.parse_xml(text.encode(), "WebsiteConfiguration"))


def validate_website_config(document: Element) -> WebsiteConfig:
    """Validates a document that matches GRAMMAR and returns its site. Raises InvalidArgument or InvalidRequest."""
    parts = {xml_bodies.strip_namespace(part.tag): part for part in document}
    everything = parts.get("RedirectAllRequestsTo")
    if everything is not None:
        if len(parts) > 1:
            raise _invalid_argument_error(
                "RedirectAllRequestsTo cannot be combined with other elements"
            )
        return WebsiteConfig(redirect_all=_parse_redirect(everything))
    if "IndexDocument" not in parts:
        raise _invalid_argument_error("A value for IndexDocument Suffix must be provided")
    index = xml_schema.first_child_text(parts["IndexDocument"], "Suffix")
    if not index or "/" in index:
        raise _invalid_argument_error("The IndexDocument Suffix is not well formed")
    error_key = ""
    if "ErrorDocument" in parts:
        error_key = xml_schema.first_child_text(parts["ErrorDocument"], "Key")
        if not error_key:
            raise _invalid_argument_error("The ErrorDocument Key is not well formed")
    rules = tuple(_parse_rule(rule) for rule in parts.get("RoutingRules", ()))
    if len(rules) > MAX_RULES:
        raise CodedError("InvalidRequest", f"There cannot be more than {MAX_RULES} routing rules")
    return WebsiteConfig(index=index, error_key=error_key, rules=rules)


def _parse_rule(element: Element) -> RoutingRule:
    prefix, error = "", 0
    for condition in xml_bodies.find_children(element, "Condition"):
        prefix = xml_schema.first_child_text(condition, "KeyPrefixEquals")
        text = xml_schema.first_child_text(condition, "HttpErrorCodeReturnedEquals").strip()
        if text and not re.fullmatch("[45][0-9][0-9]", text):
            raise _invalid_argument_error(
                "HttpErrorCodeReturnedEquals must be an HTTP error, 4XX or 5XX"
            )
        if not text and not prefix:
            raise _invalid_argument_error(
                "A Condition needs KeyPrefixEquals or HttpErrorCodeReturnedEquals"
            )
        error = int(text or 0)
    redirect = _parse_redirect(next(xml_bodies.find_children(element, "Redirect")))
    return RoutingRule(prefix=prefix, error=error, redirect=redirect)


def _parse_redirect(element: Element) -> Redirect:
    values = {xml_bodies.strip_namespace(child.tag): child.text or "" for child in element}
    host, protocol = values.get("HostName", ""), values.get("Protocol", "")
    status = values.get("HttpRedirectCode", "301").strip()
    if not values:
        raise _invalid_argument_error("Redirect must contain at least one element")
    if "HostName" in values and not _HOST.fullmatch(host):
        raise _invalid_argument_error(
            "The HostName of a redirect must be a host name, without protocol and path"
        )
    if protocol not in ("", "http", "https"):
        raise _invalid_argument_error("Invalid protocol, protocol can be http or https")
    if status not in ("301", "302", "303", "307", "308"):
        raise _invalid_argument_error(
            f"The provided HTTP redirect code ({status[:20]}) is not valid"
        )
    if "ReplaceKeyWith" in values and "ReplaceKeyPrefixWith" in values:
        raise _invalid_argument_error(
            "You can only define ReplaceKeyPrefix or ReplaceKey but not both"
        )
    return Redirect(
        host=host,
        protocol=protocol,
        status=int(status),
        key=values.get("ReplaceKeyWith"),
        prefix=values.get("ReplaceKeyPrefixWith"),
    )


def _invalid_argument_error(message: str) -> CodedError:
    return CodedError("InvalidArgument", message)
