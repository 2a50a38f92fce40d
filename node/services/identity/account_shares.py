"""Decides whose share of a limit (node.runtime.guard.shares) a caller or a bucket uses. None is the whole limit."""

from __future__ import annotations

from iam.model import ROOT
from node.runtime.guard.shares import Share
from node.services.identity.callers import Caller
from node.services.identity.service import IdentityService

_ANONYMOUS = "anonymous"


def get_caller_share(identity: IdentityService, caller: Caller) -> Share | None:
    if caller.is_root:
        return None
    if _has_several_accounts(identity):
        return Share(_ANONYMOUS if caller.anonymous else caller.principal.account)
    return Share(_ANONYMOUS, fraction=1.0) if caller.anonymous else None


def get_owner_share(identity: IdentityService, owner: str) -> Share | None:
    if owner == ROOT.owner or not _has_several_accounts(identity):
        return None
    return Share(identity.get_account_id(owner))


def _has_several_accounts(identity: IdentityService) -> bool:
    snapshot = identity.replica.snapshot
    return snapshot is not None and snapshot.directory.has_other_accounts
