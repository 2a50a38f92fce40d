"""Copies a version to the top of its key's history, with the attributes that S3's copy would drop."""

from __future__ import annotations

import contextlib
import threading
from email.errors import HeaderParseError
from email.header import decode_header
from urllib.parse import quote, urlencode
from xml.etree.ElementTree import tostring

from node.api.s3.messages.headers import STORED_HEADERS
from node.api.s3.response_fields import metadata_header
from node.base.limits import MAX_PARTS, MIN_PART_BYTES
from node.base.model.storage_classes import REDUCED
from node.base.protocol.record import CLASS_HEADER
from node.cli.client import RequestFailed
from node.cli.declare.bucket_settings import table_to_xml
from node.cli.rewind.history import Version
from node.cli.rewind.session import BucketSession

_META, _SSE, _CHECKSUM = "x-amz-meta-", "x-amz-server-side-encryption", "x-amz-checksum-"
Headers = dict[str, str]


class VersionCopier:
    def __init__(self, session: BucketSession) -> None:
        self._session = session
        ownership = session.get_setting("ownershipControls").findtext(".//{*}ObjectOwnership")
        self._has_acls = ownership not in (None, "BucketOwnerEnforced")
        self.interrupted = threading.Event()

    def read_attributes(self, version: Version) -> Headers:
        """Returns the request headers that give a new object the attributes of this version."""
        try:
            head = self._session.head(version.key, version.query)
        except RequestFailed as error:
            if error.status != 400:
                raise
            message = f"version {version.id} needs its customer key (SSE-C): copy it with that key"
            raise RequestFailed(message, error.status) from error
        found = {n: v for n, v in head.items() if n in STORED_HEADERS or n.startswith(_SSE)}
        found |= {n: _decode_metadata(v) for n, v in head.items() if n.startswith(_META)}
        if head.get(CLASS_HEADER) == REDUCED:  # only a lifecycle rule can assign another class
            found[CLASS_HEADER] = REDUCED
        for name in head:
            if name == f"{_CHECKSUM}type":
                found[name] = head[name]
            elif name.startswith(_CHECKSUM):
                found[f"{_CHECKSUM}algorithm"] = name.removeprefix(_CHECKSUM).upper()
        return found | self._read_tags(version) | self._read_grants(version)

    def _read_tags(self, version: Version) -> Headers:
        found = self._session.request("GET", version.key, (("tagging", ""), *version.query))
        tags = sorted(
            (tag.findtext("{*}Key", ""), tag.findtext("{*}Value", ""))
            for tag in found.iterfind(".//{*}Tag")
        )
        return {"x-amz-tagging": urlencode(tags, quote_via=quote)} if tags else {}

    def _read_grants(self, version: Version) -> Headers:
        if not self._has_acls:
            return {}
        acl = self._session.request("GET", version.key, (("acl", ""), *version.query))
        found: dict[str, set[str]] = {}
        for grant in acl.iterfind(".//{*}Grant"):
            permission = grant.findtext("{*}Permission", "").lower().replace("_", "-")
            uri, user = grant.findtext(".//{*}URI"), grant.findtext(".//{*}ID")
            found.setdefault(permission, set()).add(f'uri="{uri}"' if uri else f'id="{user}"')
        return {f"x-amz-grant-{name}": ",".join(sorted(each)) for name, each in found.items()}

    def is_copy(self, current: Version, source: Version, attributes: Headers) -> bool:
        """Returns whether `current` already equals the source, as after an earlier run."""
        if current.is_marker or current.etag != source.etag:
            return False
        try:
            found = self.read_attributes(current)
        except RequestFailed as error:
            if error.status != 400:
                raise
            return False  # the same data under a customer key
        # A copy gains a checksum and the bucket's default encryption if its source has none.
        gained = {n for n in found.keys() - attributes.keys() if n.startswith((_SSE, _CHECKSUM))}
        return attributes == {name: found[name] for name in found.keys() - gained}

    def copy(self, source: Version, attributes: Headers, condition: Headers) -> None:
        path = self._session.build_path(source.key)
        origin = {"x-amz-copy-source": f"{path}?versionId={source.id}"}
        sizes = self._read_part_sizes(source)
        # An object that was migrated from another server can have parts that no client may upload.
        if sizes and all(size >= MIN_PART_BYTES for size in sizes[:-1]):
            self._copy_parts(source.key, origin, sizes, attributes, condition)
            return
        copied = (_META, _CHECKSUM, "x-amz-tagging")
        headers = {n: v for n, v in attributes.items() if not n.startswith(copied)}
        self._session.request("PUT", source.key, (), headers | origin | condition)

    def _read_part_sizes(self, source: Version) -> list[int]:
        count = source.etag.strip('"').partition("-")[2]
        sizes: list[int] = []
        for number in range(1, MAX_PARTS + 1) if count.isdecimal() else ():
            try:
                head = self._session.head(source.key, (("partNumber", str(number)), *source.query))
            except RequestFailed as error:
                if error.status == 416:  # part numbers may have gaps
                    continue
                raise
            sizes.append(int(head["content-length"]))
            if len(sizes) == int(head.get("x-amz-mp-parts-count", 1)):
                return sizes
        return []

    def _copy_parts(
        self, key: str, origin: Headers, sizes: list[int], attributes: Headers, condition: Headers
    ) -> None:
        """Keeps the part boundaries, and with them the ETag and a composite checksum."""
        request = self._session.request
        created = request("POST", key, (("uploads", ""),), attributes)
        upload = (("uploadId", created.findtext("{*}UploadId", "")),)
        try:
            parts, start = [], 0
            for number, size in enumerate(sizes, 1):
                if self.interrupted.is_set():
                    raise RequestFailed("interrupted")
                query = (("partNumber", str(number)), *upload)
                if size:
                    span = {"x-amz-copy-source-range": f"bytes={start}-{start + size - 1}"}
                    result = request("PUT", key, query, origin | span)
                else:  # a range cannot be empty
                    request("PUT", key, query)
                    listed = request("GET", key, (("part-number-marker", str(number - 1)), *upload))
                    (result,) = listed.findall("{*}Part")
                fields = {each.tag.rpartition("}")[2]: each.text for each in result}
                digests = {n: v for n, v in fields.items() if n.startswith(("ETag", "Checksum"))}
                parts.append({"PartNumber": number, **digests})
                start += size
            document = tostring(table_to_xml("CompleteMultipartUpload", {"Part": parts}))
            request("POST", key, upload, condition, document)
        except RequestFailed:
            with contextlib.suppress(RequestFailed):
                request("DELETE", key, upload)
            raise


def _decode_metadata(value: str) -> str:
    """Undoes the RFC 2047 encoding that a node applies in responses, which can exceed the size limit of metadata."""
    with contextlib.suppress(HeaderParseError, UnicodeError):
        data = decode_header(value)[0][0]
        if isinstance(data, bytes) and min(data, default=0) >= ord(" "):
            stored = data.decode("latin-1").strip(" ")
            if metadata_header("", stored)[1].decode("latin-1") == value:
                return data.decode()
    return value
