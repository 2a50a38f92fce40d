"""JSON models for the link between a primary and its standby."""

from __future__ import annotations

from typing import Annotated, Literal
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field

from node.api.admin.models.base import ApiModel


def _check_endpoint(url: str) -> str:
    parts = urlsplit(url := url.rstrip("/"))
    has_extras = (
        "@" in url
        or url != f"{parts.scheme}://{parts.netloc}"
        or not url.isprintable()
        or " " in url
    )
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0 or has_extras:
        raise ValueError(
            "expected an S3 endpoint without a path or credentials, such as http://host:9000"
        )
    return url


_Url = Annotated[str, Field(max_length=300), AfterValidator(_check_endpoint)]
_Urls = Annotated[tuple[_Url, ...], Field(max_length=16)]


class StandbyVerification(ApiModel):
    """A finished comparison of both stores' listings. `corrected` includes keys that clients were changing."""

    started_s: float
    finished_s: float
    keys: int
    corrected: int


class Standby(ApiModel):
    """The link as this store sees it. `role` is None without one, and `paused` during a planned switch.

    The standby has every write that the primary acknowledged before `complete_until_s`, which is 0 until the first
    copy is complete. All times are Unix times of this store's clock. `unsent` counts the entries in the standby's list
    of unsent writes, and `own_unsent` those in this store's. `summary`, `details` and `actions` are for display.
    """

    now_s: float
    role: Literal["primary", "paused", "standby"] | None = None
    term: int = 0
    since_s: float = 0.0
    peer_urls: tuple[str, ...] = ()
    invitation_expires_s: float = 0.0
    contact_s: float = 0.0
    contact_error: str = ""
    complete_until_s: float = 0.0
    lag_s: float | None = None
    waiting_changes: int = 0
    comparing: bool = False
    compared_keys: int = 0
    verification: StandbyVerification | None = None
    error: str = ""
    stopped: bool = False
    not_covered: tuple[str, ...] = ()
    retained: int = 0
    retained_names: tuple[str, ...] = ()
    unsent: int = 0
    own_unsent: int = 0
    summary: str = ""
    details: tuple[tuple[str, str], ...] = ()
    actions: tuple[str, ...] = ()


class StandbyAddresses(ApiModel):
    """The S3 endpoints of one store, such as http://host:9000."""

    urls: _Urls = ()


class StandbyInvitation(ApiModel):
    token: str
    expires_s: float


class FollowRequest(ApiModel):
    """`urls` are the S3 endpoints at which the primary reaches this store."""

    token: str = Field(max_length=8192, repr=False)
    urls: _Urls = ()


class PromotionPlan(ApiModel):
    """Unless `planned` is set, only a failover is possible, and `reason` says why."""

    planned: bool
    reason: str = ""
    outdated: bool = False  # the other store is a standby too, and has newer data
    unlinked: bool = False  # the other store refuses the link, so a promotion would not stop it
    status: Standby


class PromoteRequest(ApiModel):
    """Without `failover`, the promotion needs the primary and loses no write."""

    failover: bool = False


class UnsentWrite(ApiModel):
    """Something that this store had not sent as the primary. For an identity, `key` describes it."""

    kind: Literal["kept", "moved", "undone", "identity"]
    bucket: str
    key: str
    versions: int = 0
    size_bytes: int = 0
    modified_s: float = 0.0


class UnsentWrites(ApiModel):
    entries: tuple[UnsentWrite, ...] = ()
    next_after: str | None = None


class DiscardResult(ApiModel):
    more: bool
