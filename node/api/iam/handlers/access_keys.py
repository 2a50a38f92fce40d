"""IAM actions on access keys. If an account owner names no user, they apply to the account's own keys."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from iam import directory as ops
from iam import own_keys
from iam.errors import NoSuchAccessKey
from iam.model import AccessKey, Directory, KeyStatus, PrincipalKind
from node.api.iam import responses
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest


def _targets_account_keys(call: IamRequest) -> bool:
    return "UserName" not in call.params and call.caller.principal.kind is PrincipalKind.OWNER


async def create_key(call: IamRequest) -> Element:
    """Creates an access key. This is the only response that contains its secret."""
    key = call.identity.directory_writer.new_access_key()
    if _targets_account_keys(call):
        name = call.caller.name
        await call.identity.directory_writer.change_account_keys(
            call.account_id, lambda keys: (*keys, key), deadline=call.deadline
        )
    else:
        name = call.target_user_name
        await call.update_directory(own_keys.add_key, call.caller.principal, name, key)
    return {"AccessKey": {**_render_key(name, key), "SecretAccessKey": key.secret}}


async def list_keys(call: IamRequest) -> Element:
    if _targets_account_keys(call):
        name = call.caller.name
        keys = call.directory.account_index[call.caller.owner].access_keys
    else:
        name = call.target_user_name
        keys = own_keys.list_keys(call.account_directory, call.caller.principal, name)
    found, rest = call.paginate(keys, lambda key: key.id)
    return {"AccessKeyMetadata": [_render_key(name, key) for key in found], **rest}


async def get_key_last_used(call: IamRequest) -> Element:
    """Returns the last use of any key in the caller's account, including the owner's keys."""
    wanted = call["AccessKeyId"]
    directory = call.account_directory
    account = call.directory.account_records.get(directory.owner)
    if (found := directory.key_index.get(wanted)) is not None:
        name = found[0].name
    elif account is not None and any(key.id == wanted for key in account.access_keys):
        name = account.display_name
    else:
        raise NoSuchAccessKey(wanted)
    uses = await call.identity.key_usage.read_last_used([wanted], deadline=call.deadline)
    use = uses.get(wanted)
    usage = {"ServiceName": "N/A", "Region": "N/A"}
    if use is not None:
        date = responses.format_timestamp(use.at_s)
        usage = {"LastUsedDate": date, "ServiceName": use.service, "Region": use.region}
    return {"UserName": name, "AccessKeyLastUsed": usage}


async def update_key(call: IamRequest) -> None:
    status = KeyStatus(call["Status"])
    await _change_user_or_account_key(
        call,
        lambda directory, key: ops.set_access_key_status(directory, key, status),
        lambda key: (msgspec.structs.replace(key, status=status),),
    )


async def delete_key(call: IamRequest) -> None:
    await _change_user_or_account_key(call, ops.remove_access_key, lambda key: ())


async def _change_user_or_account_key(
    call: IamRequest,
    change_user_key: Callable[[Directory, str], Directory],
    change_account_key: Callable[[AccessKey], tuple[AccessKey, ...]],
) -> None:
    wanted = call["AccessKeyId"]

    def change_user(directory: Directory, user: str) -> Directory:
        if all(key.id != wanted for key in ops.get_user(directory, user).access_keys):
            raise NoSuchAccessKey(wanted)
        return change_user_key(directory, wanted)

    if not _targets_account_keys(call):
        await call.update_directory(change_user, call.target_user_name)
        return

    def change(keys: tuple[AccessKey, ...]) -> tuple[AccessKey, ...]:
        if all(key.id != wanted for key in keys):
            raise NoSuchAccessKey(wanted)
        return tuple(
            new for key in keys for new in (change_account_key(key) if key.id == wanted else (key,))
        )

    await call.identity.directory_writer.change_account_keys(
        call.account_id, change, deadline=call.deadline
    )


def _render_key(user: str, key: AccessKey) -> Element:
    return {
        "UserName": user,
        "AccessKeyId": key.id,
        "Status": key.status.value,
        "CreateDate": responses.format_timestamp(key.created_s),
    }
