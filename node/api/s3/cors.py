"""Parses and evaluates a bucket's cross-origin resource sharing (CORS) rules.

As in S3, the first rule that matches the origin, the method and all requested headers applies.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from xml.etree.ElementTree import Element

from node.api.http.asgi import Headers
from node.api.s3.messages import xml_bodies, xml_schema
from node.api.s3.messages.codec import encode_header
from node.base.errors import CodedError

# A signed query parameter of a presigned URL. It allows one origin to use the URL regardless of the bucket's CORS
# rules. The console uses it for its own origin.
ORIGIN = "X-Holdfast-Origin"

METHODS = ("GET", "PUT", "POST", "DELETE", "HEAD")
MAX_RULES = 100
GRAMMAR = {
    "CORSConfiguration": "CORSRule+",
    "CORSRule": "ID? AllowedHeader* AllowedMethod+ AllowedOrigin+ ExposeHeader* MaxAgeSeconds?",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class CorsRule:
    """One CORSRule. A pattern has at most one wildcard; header patterns are in lower case."""

    origins: tuple[str, ...]
    methods: tuple[str, ...]
    headers: tuple[str, ...]
    exposed: tuple[str, ...]
    max_age_s: str

    def response_headers(self, origin: str, requested_headers: Iterable[str]) -> Headers:
        anyone = "*" in self.origins
        found = [
            encode_header(b"Access-Control-Allow-Origin", "*" if anyone else origin),
            (b"Access-Control-Allow-Methods", ", ".join(self.methods).encode()),
        ]
        if asked := ", ".join(requested_headers):
            found.append(encode_header(b"Access-Control-Allow-Headers", asked))
        if self.exposed:
            found.append(encode_header(b"Access-Control-Expose-Headers", ", ".join(self.exposed)))
        if self.max_age_s:
            found.append((b"Access-Control-Max-Age", self.max_age_s.encode()))
        if not anyone:
            found.append((b"Access-Control-Allow-Credentials", b"true"))
        vary = b"Origin, Access-Control-Request-Headers, Access-Control-Request-Method"
        return [*found, (b"Vary", vary)]


PRESIGNED_RULE = CorsRule(
    origins=(), methods=("GET", "PUT"), headers=("*",), exposed=("ETag",), max_age_s="600"
)


# Browsers do not expand "*" for a request with credentials, so the common headers are also named.
_EXPOSED_BY_DEFAULT = (
    b"Accept-Ranges, Content-Disposition, Content-Encoding, Content-Range, Date, ETag, Location, Retry-After, "
    b"x-amz-bucket-region, x-amz-delete-marker, x-amz-request-id, x-amz-version-id, *"
)


def default_headers(allowed: Iterable[str], origin: str) -> Headers:
    """Returns the headers that MinIO mode adds where no rules apply, or none if `origin` is not allowed."""
    if not any(fnmatchcase(origin.lower(), each.lower().replace("[", "[[]")) for each in allowed):
        return []
    return [
        encode_header(b"Access-Control-Allow-Origin", origin),
        (b"Access-Control-Allow-Credentials", b"true"),
        (b"Access-Control-Expose-Headers", _EXPOSED_BY_DEFAULT),
    ]


def presigned_url_allows_origin(query: Mapping[str, str], origin: str | None) -> bool:
    """Returns whether a presigned URL allows this origin. The signature must be verified separately."""
    return bool(origin) and query.get(ORIGIN) == origin and "X-Amz-Signature" in query


def parse_cors_rules(document: Element) -> tuple[CorsRule, ...]:
    """Returns the rules of a CORSConfiguration that matches GRAMMAR. Raises InvalidRequest or MalformedXML."""
    found = tuple(map(_parse_rule, xml_bodies.find_children(document, "CORSRule")))
    if len(found) > MAX_RULES:
        raise CodedError("InvalidRequest", f"There cannot be more than {MAX_RULES} CORS rules")
    return found


def _parse_rule(element: Element) -> CorsRule:
    methods = xml_schema.child_texts(element, "AllowedMethod")
    for method in methods:
        if method not in METHODS:
            message = "Found unsupported HTTP method in CORS config. Unsupported method is "
            raise CodedError("InvalidRequest", message + method[:100])
    origins = xml_schema.child_texts(element, "AllowedOrigin")
    headers = xml_schema.child_texts(element, "AllowedHeader")
    for pattern in (*origins, *headers):
        if pattern.count("*") > 1:
            raise CodedError(
                "InvalidRequest", f'"{pattern[:100]}" can not have more than one wildcard.'
            )
    age = xml_schema.first_child_text(element, "MaxAgeSeconds").strip()
    if age and not (age.isascii() and age.isdigit() and len(age) < 10):
        raise xml_bodies.malformed_xml_error("MaxAgeSeconds must be a non-negative integer")
    return CorsRule(
        origins=tuple(origins),
        methods=tuple(methods),
        headers=tuple(header.lower() for header in headers),
        exposed=tuple(xml_schema.child_texts(element, "ExposeHeader")),
        max_age_s=age,
    )


def parse_requested_headers(headers: Mapping[str, str]) -> list[str]:
    text = headers.get("access-control-request-headers", "")
    return [name for item in text.split(",") if (name := item.strip())]


def find_matching_rule(
    rules: Iterable[CorsRule], origin: str, method: str, requested_headers: Iterable[str]
) -> CorsRule | None:
    names = [name.lower() for name in requested_headers]
    for rule in rules:
        if (
            method in rule.methods
            and any(_matches_wildcard(pattern, origin) for pattern in rule.origins)
            and all(any(_matches_wildcard(p, name) for p in rule.headers) for name in names)
        ):
            return rule
    return None


def _matches_wildcard(pattern: str, value: str) -> bool:
    first, star, last = pattern.partition("*")
    if not star:
        return pattern == value
    fits = len(value) >= len(first) + len(last)
    return fits and value.startswith(first) and value.endswith(last)
