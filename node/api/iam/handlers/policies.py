"""IAM actions on managed policies, their versions and their attachments."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import msgspec

from iam import policies
from iam.errors import NoSuchPolicy
from iam.model import BUILT_IN_POLICIES, Directory, Holder, Policy, PolicyVersion, principal_id
from iam.rows import ATTACHED, BOUNDARY, HOLDER_TYPES
from node.api.iam import responses
from node.api.iam.errors import IamApiError
from node.api.iam.handlers.inline_policies import get_target_identity, target_identity_kwargs
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest, find_identity

_USAGE_BY_FILTER = {"PermissionsPolicy": (ATTACHED,), "PermissionsBoundary": (BOUNDARY,)}
_HOLDER_KINDS = tuple(each.__name__ for each in HOLDER_TYPES)


def policy_by_arn(directory: Directory, arn: str) -> Policy:
    """Returns the policy with exactly this ARN. Raises NoSuchPolicy."""
    policy = directory.policy_index.get(arn.rpartition("/")[2])
    if policy is None or responses.policy_arn(directory, policy) != arn:
        raise NoSuchPolicy(arn)
    return policy


async def create_policy(call: IamRequest) -> Element:
    policy = Policy(
        name=call["PolicyName"],
        document=call["PolicyDocument"],
        created_s=call.now_s,
        path=call.get("Path", "/"),
        description=call.get("Description"),
        tags=call.tags,
    )
    made = await call.update_directory(policies.add_policy, policy)
    return {"Policy": responses.render_policy(made, policy)}


async def get_policy(call: IamRequest) -> Element:
    found = policy_by_arn(call.account_directory, call["PolicyArn"])
    return {"Policy": responses.render_policy(call.account_directory, found)}


async def list_policies(call: IamRequest) -> Element:
    directory, scope = call.account_directory, call.get("Scope", "All")
    must_be_used = call.get("PolicyUsageFilter") or call.get("OnlyAttached", False)

    def is_wanted(policy: Policy) -> bool:
        counts = (directory.count(usage, policy.name) for usage in _list_wanted_usages(call))
        return not must_be_used or any(counts)

    if scope == "AWS":
        known = (directory.policy_index[name] for name in BUILT_IN_POLICIES)
        found, rest = call.paginate_by_path(
            each for each in known if each.built_in and is_wanted(each)
        )
    else:
        table = directory.custom_policy_index if scope == "Local" else directory.policy_index
        found, rest = call.paginate_table(table, is_wanted)
    return {"Policies": [responses.render_policy(directory, policy) for policy in found], **rest}


async def delete_policy(call: IamRequest) -> None:
    def remove(directory: Directory) -> Directory:
        policy = policy_by_arn(directory, call["PolicyArn"])
        if policy.others:
            raise IamApiError(
                "DeleteConflict", "This policy has more than one version: delete the others first."
            )
        return policies.remove_policy(directory, policy.name)

    await call.update_directory(remove)


# ---- versions ---------------------------------------------------------------------------------------


def _versions_by_number(policy: Policy) -> dict[int, PolicyVersion]:
    now = PolicyVersion(
        number=policy.number,
        document=policy.document,
        created_s=policy.changed_s or policy.created_s,
    )
    return {version.number: version for version in (now, *policy.others)}


def _require_version(policy: Policy, text: str) -> PolicyVersion:
    found = _versions_by_number(policy).get(int(text[1:]))
    if found is None:
        raise IamApiError("NoSuchEntity", f"Policy {policy.name} version {text} does not exist.")
    return found


def _render_version(policy: Policy, version: PolicyVersion, *, with_document: bool) -> Element:
    return {
        "Document": responses.percent_encode_policy(version.document) if with_document else None,
        "VersionId": f"v{version.number}",
        "IsDefaultVersion": version.number == policy.number,
        "CreateDate": responses.format_timestamp(version.created_s),
    }


async def _update_policy(call: IamRequest, change: Callable[[Policy], Policy]) -> Policy:
    arn = call["PolicyArn"]
    made = await call.update_directory(
        lambda old: policies.replace_policy(old, change(policy_by_arn(old, arn)))
    )
    return policy_by_arn(made, arn)


async def create_version(call: IamRequest) -> Element:
    def add(policy: Policy) -> Policy:
        if len(policy.others) + 1 >= policies.MAX_VERSIONS:
            raise IamApiError(
                "LimitExceeded",
                f"A policy can have at most {policies.MAX_VERSIONS} versions: delete one first.",
            )
        new = PolicyVersion(
            number=policy.newest + 1, document=call["PolicyDocument"], created_s=call.now_s
        )
        policy = msgspec.structs.replace(policy, newest=new.number, others=(*policy.others, new))
        return _with_default_version(policy, new) if call.get("SetAsDefault", False) else policy

    policy = await _update_policy(call, add)
    newest = _versions_by_number(policy)[policy.newest]
    return {"PolicyVersion": _render_version(policy, newest, with_document=False)}


def _with_default_version(policy: Policy, version: PolicyVersion) -> Policy:
    others = {**_versions_by_number(policy)}
    del others[version.number]
    return msgspec.structs.replace(
        policy,
        number=version.number,
        document=version.document,
        changed_s=version.created_s,
        others=tuple(others.values()),
    )


async def set_default_version(call: IamRequest) -> None:
    version = call["VersionId"]
    await _update_policy(
        call, lambda old: _with_default_version(old, _require_version(old, version))
    )


async def delete_version(call: IamRequest) -> None:
    def drop(policy: Policy) -> Policy:
        version = _require_version(policy, call["VersionId"])
        if version.number == policy.number:
            raise IamApiError("DeleteConflict", "Cannot delete the default version of a policy.")
        others = tuple(each for each in policy.others if each.number != version.number)
        return msgspec.structs.replace(policy, others=others)

    await _update_policy(call, drop)


async def get_version(call: IamRequest) -> Element:
    policy = policy_by_arn(call.account_directory, call["PolicyArn"])
    version = _require_version(policy, call["VersionId"])
    return {"PolicyVersion": _render_version(policy, version, with_document=True)}


async def list_versions(call: IamRequest) -> Element:
    policy = policy_by_arn(call.account_directory, call["PolicyArn"])
    versions = _versions_by_number(policy).values()
    found, rest = call.paginate(versions, lambda version: f"{version.number:09}")
    listed = [_render_version(policy, each, with_document=False) for each in found]
    return {"Versions": listed, **rest}


# ---- attachments ---------------------------------------------------------------------------------


async def attach_policy(call: IamRequest) -> None:
    await _change_attachment(call, policies.attach)


async def detach_policy(call: IamRequest) -> None:
    await _change_attachment(call, policies.detach)


async def _change_attachment(call: IamRequest, operation: Callable[..., Directory]) -> None:
    arn, holder = call["PolicyArn"], target_identity_kwargs(call)
    await call.update_directory(
        lambda directory: operation(directory, policy_by_arn(directory, arn).name, **holder)
    )


async def list_attached_policies(call: IamRequest) -> Element:
    directory = call.account_directory
    held = [directory.policy_index[name] for name in get_target_identity(call, directory).policies]
    found, rest = call.paginate_by_path(held)
    listed = [
        {"PolicyName": policy.name, "PolicyArn": responses.policy_arn(directory, policy)}
        for policy in found
    ]
    return {"AttachedPolicies": listed, **rest}


def _list_wanted_usages(call: IamRequest) -> tuple[str, ...]:
    return _USAGE_BY_FILTER.get(call.get("PolicyUsageFilter"), (ATTACHED, BOUNDARY))


async def list_entities_for_policy(call: IamRequest) -> Element:
    directory = call.account_directory
    policy, prefix = policy_by_arn(directory, call["PolicyArn"]), call.get("PathPrefix")
    wanted = call.get("EntityFilter")
    usages: dict[str, str] = {}

    def iter_names(after: str) -> Iterator[str]:
        if wanted in _HOLDER_KINDS:  # start at the first holder of that kind
            after = max(after, str(_HOLDER_KINDS.index(wanted)))
        for name, usage in policies.iter_holders(directory, policy.name, after):
            if wanted not in ("", _HOLDER_KINDS[int(name[0])]):
                return
            usages[name] = usage
            yield name

    def find(name: str) -> Holder | None:
        if not any(usage in usages[name] for usage in _list_wanted_usages(call)):
            return None
        holder = find_identity(directory, _HOLDER_KINDS[int(name[0])].lower(), name[1:])
        return holder if holder is not None and holder.path.startswith(prefix) else None

    found, rest = call.paginate_names(iter_names, find)
    listed_by_kind = {
        f"Policy{kind}s": [
            {f"{kind}Name": each.name, f"{kind}Id": principal_id(directory.account, each)}
            for each in found
            if type(each).__name__ == kind
        ]
        for kind in _HOLDER_KINDS
    }
    return {**listed_by_kind, **rest}
