"""Issues temporary credentials to a person whom an OpenID provider or the LDAP server has authenticated."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from typing import Any

from iam import decide
from iam.errors import AuthError
from iam.evaluate import Decision, Request
from iam.foreign_policies import translate_policy_text
from iam.model import ACCOUNT_ID, Directory, iam_arn
from iam.session import SignIn
from node.api.iam import parameters
from node.api.iam.handlers import sessions
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest
from node.base.errors import Unavailable
from node.runtime.observe import audit

SHORTEST_S, LONGEST_S = 900, 365 * 86_400
_FALLBACKS_S = (3600, SHORTEST_S)
_QUORUM_TIMEOUT_S = 2.0
_WITHOUT_USER_S = 3600  # the longest session that an administrator has no user to end

Recorded = tuple[Directory, SignIn]  # the directory after a login, and what its session carries


def parse_parameters(
    form: Mapping[str, Any], known: Mapping[str, bool], without_effect: Collection[str]
) -> dict[str, Any]:
    given = {n: value for n, value in form.items() if n not in without_effect and value != ""}
    duration = given.pop("DurationSeconds", None)
    found = parameters.parse_parameters(given, known)
    if duration is not None:
        parse = parameters.integer_parser(SHORTEST_S, LONGEST_S)
        found["DurationSeconds"] = parse("DurationSeconds", duration)
    return found


async def read_directory(call: IamRequest) -> tuple[Directory, bool]:
    """Returns the newest directory and True, or without a quorum this node's copy and False.

    Another node may have just created a policy of this person, or a key that this sign-in must restrict.
    """
    with suppress(Unavailable, TimeoutError):
        async with asyncio.timeout(_QUORUM_TIMEOUT_S):
            snapshot = await call.identity.replica.read_fresh_snapshot(deadline=call.deadline)
        return snapshot.directory, True
    return call.directory, False


async def issue_credentials(
    call: IamRequest,
    directory: Directory,
    sign_in: SignIn,
    record: Callable[[Directory], Awaitable[Recorded]],
    *,
    default_s: float,
    may_shorten: bool,
) -> Element:
    """`record` stores the sign-in.

    If a policy denies the default duration, or with `may_shorten` the requested one, a shorter one is tried.
    """
    identity, rules = call.identity, call.identity.sign_on
    provider = rules.find_provider(sign_in)
    assert provider is not None
    arn = iam_arn(ACCOUNT_ID, "user", sign_in.user)
    audit.record_caller(arn, "")
    # This comes before any refusal, because the keys must also lose their rights if the person has no policy left.
    is_known = sign_in.user in directory.user_index
    if is_known:
        directory, carried = await record(directory)
    policy = translate_policy_text(call["Policy"]).text if call.get("Policy") else ""
    rules.require_policies(sign_in, directory)
    wanted_s = call.get("DurationSeconds", default_s)
    is_fixed = "DurationSeconds" in call.params and not may_shorten
    shorter_s = () if is_fixed else (each for each in _FALLBACKS_S if each < wanted_s)
    durations_s = (wanted_s, *shorter_s)
    duration_s = _select_duration(call, directory, sign_in, f"sts:{provider.action}", durations_s)
    # A refused stranger gets no user, or everyone at the provider could fill the directory.
    if not is_known:
        directory, carried = await record(directory)
    if (holder := directory.user_index.get(sign_in.user)) and not holder.enabled:
        raise AuthError("AccessDenied", f"The user {holder.name} ({sign_in.name}) is disabled.")
    longest_s = min(provider.longest_session_s, math.inf if holder else _WITHOUT_USER_S)
    session, token = identity.token_service.issue_for_sign_in(
        carried, holder, min(duration_s, longest_s), policy, is_login=call.is_login
    )
    audit.record_caller(arn, session.access_key_id)
    sessions.check_token_size(token)
    return sessions.render_credentials(session, token)


def _select_duration(
    call: IamRequest,
    directory: Directory,
    sign_in: SignIn,
    action: str,
    durations_s: tuple[float, ...],
) -> float:
    """Returns the first duration that the person's policies do not deny. As at MinIO, none has to allow it."""
    principal = call.identity.sign_on.find_principal(directory, sign_in)
    assert principal is not None
    for duration_s in durations_s:
        context = {**call.context, "sts:DurationSeconds": str(int(duration_s))}
        decision = decide.authorize(directory, principal, Request(action, "*", context))
        if decision is not Decision.EXPLICIT_DENY:
            return duration_s
    raise AuthError(
        "AccessDenied",
        f"A policy of {sign_in.name} denies {action} for {int(durations_s[0])} seconds.",
    )
