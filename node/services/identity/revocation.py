"""Ends a stream or transfer when its caller loses the credentials or the permission for it.

The check runs beside the request, so it also reaches one that is waiting for a stalled client.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import msgspec

from iam.errors import AuthError
from iam.model import Directory, Principal
from node.base.errors import Unavailable
from node.runtime.interfaces import Clock
from node.runtime.observe.log import get_logger
from node.services.identity.callers import Caller
from node.services.identity.service import IdentityService

CHECK_INTERVAL_S = 2.0
CHECK_TIMEOUT_S = 3.0

Check = Callable[[float], Awaitable[object]]  # takes a deadline, and raises if access has ended


@asynccontextmanager
async def while_authorized(clock: Clock, *checks: Check) -> AsyncIterator[None]:
    """Repeats the checks while the block runs. If one fails, cancels the block and raises that error.

    A check that the cluster cannot answer is no refusal, because a node's failure must not end transfers.
    """
    interruption = asyncio.timeout(None)

    async def watch() -> Exception:
        try:
            while True:
                await asyncio.sleep(CHECK_INTERVAL_S)
                for check in checks:
                    with suppress(Unavailable, TimeoutError):
                        async with asyncio.timeout(CHECK_TIMEOUT_S):
                            await check(clock.monotonic() + CHECK_TIMEOUT_S)
        except Exception as error:  # raised in the request's task
            get_logger("holdfast.identity").info(
                "open request is no longer authorized", reason=type(error).__name__
            )
            interruption.reschedule(0)
            return error

    watcher = asyncio.ensure_future(watch())
    try:
        async with interruption:
            yield
    except TimeoutError:
        if not interruption.expired():
            raise
        raise watcher.result() from None
    finally:
        watcher.cancel()


def refresh_caller(
    identity: IdentityService, caller: Caller, now_s: float, *, is_transfer: bool = False
) -> Caller:
    """Returns the caller that the same credentials would authenticate now, or raises AuthError.

    A transfer may outlast its session, as at AWS. This needs no quorum: the process's directory is at least as new as
    the one that authenticated the caller, so whatever it lacks was removed.
    """
    session, snapshot = caller.principal.session, identity.replica.snapshot
    if session is not None and not is_transfer and now_s >= session.expires_s:
        raise AuthError("ExpiredToken", "The provided token has expired.")
    if caller.anonymous or caller.principal.is_root:  # root's password changes only at a restart
        return caller
    principal = (
        None if snapshot is None else _find_principal(identity, snapshot.directory, caller, now_s)
    )
    if principal is None:
        raise AuthError("AccessDenied", "The credentials of this request are no longer valid.")
    return replace(caller, name=principal.name, principal=principal)


def _find_principal(
    identity: IdentityService, directory: Directory, caller: Caller, now_s: float
) -> Principal | None:
    session = caller.principal.session
    if session is not None and not session.parent:
        return identity.token_service.find_principal(directory, session)
    key = identity.sign_on.find_credential(
        directory, session.parent if session else caller.access_key
    )
    if key is None or 0 < key.expires_s <= now_s:
        return None
    if (key.secret, key.created_s) != (caller.key_secret, caller.key_created_s):
        return None
    return msgspec.structs.replace(key.principal, session=session, mfa_s=caller.principal.mfa_s)
