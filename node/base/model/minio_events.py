"""Builds event records and object metadata in the form that MinIO's clients and webhook receivers expect."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import quote_plus

import msgspec

from node.base.model.event_names import is_expiration, is_removal, to_minio_name
from node.base.model.versions import client_visible_id
from node.base.protocol.record import Record

SOURCE = "minio:s3"


@dataclass(frozen=True, slots=True)
class RequestOrigin:
    """The principal, address and ids of the request that caused an event."""

    principal: str
    address: str = ""
    request_id: str = ""
    host_id: str = ""
    user_agent: str = ""
    endpoint: str = ""  # the URL under which the client reached this node
    root_user: str = ""  # MinIO names root by its access key


# MinIO's receivers tell an expiration from a client's delete by this user agent.
_EXPIRATION_ORIGIN = RequestOrigin(principal="", user_agent="Internal: [ILM-Expiry]")


@dataclass(frozen=True, slots=True)
class MinioEventFormat:
    """Builds the records of one cluster. `region` is "" unless the operator has configured one."""

    region: str
    deployment_id: str

    def build_record(
        self,
        bucket: str,
        key: str,
        event: str,
        record: Record | None,
        origin: RequestOrigin,
        now_s: float,
        sequencer: str,
    ) -> bytes:
        """Returns the JSON record of an event. `record` is None for an event of the bucket itself."""
        principal = origin.root_user or origin.principal
        parameters: dict[str, str] | None = {
            "principalId": principal,
            "region": self.region,
            "sourceIPAddress": origin.address,
        }
        if is_expiration(event):
            origin, principal, parameters = _EXPIRATION_ORIGIN, "", None
        about: dict[str, object] = {"key": key}
        if record is not None:
            if not is_removal(event):
                about |= _describe_object(record)
            if record.version_id:
                about["versionId"] = client_visible_id(record)
        return msgspec.json.encode(
            {
                "eventVersion": "2.0",
                "eventSource": SOURCE,
                "awsRegion": self.region,
                "eventTime": format_event_time(now_s),
                "eventName": f"s3:{to_minio_name(event)}",
                "userIdentity": {"principalId": principal},
                "requestParameters": parameters,
                "responseElements": {
                    "x-amz-id-2": origin.host_id,
                    "x-amz-request-id": origin.request_id,
                    "x-minio-deployment-id": self.deployment_id,
                    "x-minio-origin-endpoint": origin.endpoint,
                },
                "s3": {
                    "s3SchemaVersion": "1.0",
                    "configurationId": "Config",
                    "bucket": {
                        "name": bucket,
                        "ownerIdentity": {"principalId": principal},
                        "arn": f"arn:aws:s3:::{bucket}",
                    },
                    "object": {**about, "sequencer": sequencer},
                },
                "source": {"host": origin.address, "port": "", "userAgent": origin.user_agent},
            }
        )


def format_event_time(now_s: float) -> str:
    when = datetime.fromtimestamp(now_s, UTC).isoformat(timespec="milliseconds")
    return when.replace("+00:00", "Z")


def encode_webhook_key(key: str) -> str:
    """Returns a key as MinIO writes it for webhooks. Listeners get it unencoded."""
    return quote_plus(key)


def _describe_object(record: Record) -> dict[str, object]:
    metadata = collect_user_metadata(record)
    size = {"size": record.size} if record.size else {}
    content_type = metadata["content-type"]
    return {**size, "eTag": record.etag, "contentType": content_type, "userMetadata": metadata}


def collect_user_metadata(record: Record) -> dict[str, str]:
    """Returns the stored headers in lower case, and the user metadata with capitalized header names."""
    found = {"content-type": "binary/octet-stream", **record.headers}
    found.pop("expires", None)
    for name, value in record.metadata.items():
        found["X-Amz-Meta-" + "-".join(word.capitalize() for word in name.split("-"))] = value
    return {name: _decode_header(value) for name, value in found.items()}


def _decode_header(value: str) -> str:
    """Returns the text that the client sent, because headers are stored decoded as Latin-1."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def remove_metadata(record: bytes) -> bytes:
    """Returns a JSON record without the fields that only a reader of the object may see."""
    fields = msgspec.json.decode(record)
    for name in ("contentType", "userMetadata"):
        fields["s3"]["object"].pop(name, None)
    return msgspec.json.encode(fields)
