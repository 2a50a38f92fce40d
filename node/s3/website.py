"""Parses a bucket's website configuration: its index document, error document and redirect rules."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import quote
from xml.etree.ElementTree import Element

from node.errors import CodedError
from node.s3.messages import codec, grammar, xml_bodies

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

    def location(self, key: str, matched: str, own_host: str) -> str:
        """Returns the Location for a request for `key`, of which the rule matched the prefix `matched`."""
        if self.key is not None:
            target = _target(self.key, "")
        elif self.prefix is not None:
            target = _target(self.prefix, key[len(matched) :])
        else:
            target = url_path(key)
        if not self.host and not self.protocol:
            return target
        scheme = f"{self.protocol}:" if self.protocol else ""
        return f"{scheme}//{self.host or own_host}{target}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """A redirect rule. `error` is the HTTP status that it applies to, or 0 if it applies before the lookup."""

    prefix: str
    error: int
    redirect: Redirect


@dataclass(frozen=True, slots=True, kw_only=True)
class WebsiteConfig:
    """A validated website configuration."""

    index: str = ""
    error_key: str = ""
    everything: Redirect | None = None
    rules: tuple[Rule, ...] = ()

    def rule(self, key: str, error: int) -> Rule | None:
        fits = (rule for rule in self.rules if rule.error == error and key.startswith(rule.prefix))
        return next(fits, None)


def url_path(key: str) -> str:
    """Returns a key as a URL path. A leading slash is escaped, so that the path cannot name another host."""
    path = codec.percent_encode(key)
    return f"/%2F{path[1:]}" if path.startswith("/") else f"/{path}"


def _target(replacement: str, rest: str) -> str:
    """Returns the URL path for a rule's replacement, followed by the rest of the requested key.

    A `?` or `#` in the replacement starts a query or a fragment, as on AWS. The requested key is always escaped.
    """
    start = re.search("[?#]", replacement)
    if start is None:
        return url_path(replacement + rest)
    path, tail = replacement[: start.start()], replacement[start.start() :]
    return url_path(path) + quote(tail, safe="!#$%&'()*+,/:;=?@") + codec.percent_encode(rest)


@lru_cache(maxsize=256)
def parse_website(text: str) -> WebsiteConfig:
    """Parses a stored configuration."""
    return validate_website(xml_bodies.parse(text.encode(), "WebsiteConfiguration"))


def validate_website(document: Element) -> WebsiteConfig:
    """Validates a document that matches GRAMMAR and returns its site. Raises InvalidArgument or InvalidRequest."""
    parts = {xml_bodies.local_name(part.tag): part for part in document}
    everything = parts.get("RedirectAllRequestsTo")
    if everything is not None:
        if len(parts) > 1:
            raise _wrong("RedirectAllRequestsTo cannot be combined with other elements")
        return WebsiteConfig(everything=_redirect(everything))
    if "IndexDocument" not in parts:
        raise _wrong("A value for IndexDocument Suffix must be provided")
    index = grammar.child_text(parts["IndexDocument"], "Suffix")
    if not index or "/" in index:
        raise _wrong("The IndexDocument Suffix is not well formed")
    error_key = ""
    if "ErrorDocument" in parts:
        error_key = grammar.child_text(parts["ErrorDocument"], "Key")
        if not error_key:
            raise _wrong("The ErrorDocument Key is not well formed")
    rules = tuple(_rule(rule) for rule in parts.get("RoutingRules", ()))
    if len(rules) > MAX_RULES:
        raise CodedError("InvalidRequest", f"There cannot be more than {MAX_RULES} routing rules")
    return WebsiteConfig(index=index, error_key=error_key, rules=rules)


def _rule(element: Element) -> Rule:
    prefix, error = "", 0
    for condition in xml_bodies.children(element, "Condition"):
        prefix = grammar.child_text(condition, "KeyPrefixEquals")
        text = grammar.child_text(condition, "HttpErrorCodeReturnedEquals").strip()
        if text and not re.fullmatch("[45][0-9][0-9]", text):
            raise _wrong("HttpErrorCodeReturnedEquals must be an HTTP error, 4XX or 5XX")
        if not text and not prefix:
            raise _wrong("A Condition needs KeyPrefixEquals or HttpErrorCodeReturnedEquals")
        error = int(text or 0)
    redirect = _redirect(next(xml_bodies.children(element, "Redirect")))
    return Rule(prefix=prefix, error=error, redirect=redirect)


def _redirect(element: Element) -> Redirect:
    values = {xml_bodies.local_name(child.tag): child.text or "" for child in element}
    host, protocol = values.get("HostName", ""), values.get("Protocol", "")
    status = values.get("HttpRedirectCode", "301").strip()
    if not values:
        raise _wrong("Redirect must contain at least one element")
    if "HostName" in values and not _HOST.fullmatch(host):
        raise _wrong("The HostName of a redirect must be a host name, without protocol and path")
    if protocol not in ("", "http", "https"):
        raise _wrong("Invalid protocol, protocol can be http or https")
    if status not in ("301", "302", "303", "307", "308"):
        raise _wrong(f"The provided HTTP redirect code ({status[:20]}) is not valid")
    if "ReplaceKeyWith" in values and "ReplaceKeyPrefixWith" in values:
        raise _wrong("You can only define ReplaceKeyPrefix or ReplaceKey but not both")
    return Redirect(
        host=host,
        protocol=protocol,
        status=int(status),
        key=values.get("ReplaceKeyWith"),
        prefix=values.get("ReplaceKeyPrefixWith"),
    )


def _wrong(message: str) -> CodedError:
    return CodedError("InvalidArgument", message)
