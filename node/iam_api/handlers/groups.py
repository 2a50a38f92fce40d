"""IAM actions on groups and their members."""

from __future__ import annotations

from iam import directory as ops
from iam.model import Directory, Group
from node.iam_api import responses
from node.iam_api.errors import Refused
from node.iam_api.responses import Element
from node.iam_api.types import Call


async def create(call: Call) -> Element:
    name = call["GroupName"]
    made = await call.change(
        lambda directory: ops.add_group(
            directory, name, now_s=call.now_s, path=call.get("Path", "/")
        )
    )
    return {"Group": responses.group(made, made.group_index[name])}


async def get(call: Call) -> Element:
    directory = call.identities
    group = ops.get_group(directory, call["GroupName"])
    found, rest = call.page(group.members, str)
    users = [responses.user(directory, directory.user_index[name]) for name in found]
    return {"Group": responses.group(directory, group), "Users": users, **rest}


async def list_groups(call: Call) -> Element:
    return _listed(call, call.identities.groups)


async def list_for_user(call: Call) -> Element:
    ops.get_user(call.identities, call["UserName"])
    return _listed(call, call.identities.groups_by_user.get(call["UserName"], ()))


def _listed(call: Call, groups: tuple[Group, ...]) -> Element:
    found, rest = call.paginate_by_path(groups)
    return {"Groups": [responses.group(call.identities, group) for group in found], **rest}


async def add_user(call: Call) -> None:
    await call.change(
        lambda directory: ops.add_member(directory, call["GroupName"], call["UserName"])
    )


async def remove_user(call: Call) -> None:
    await call.change(
        lambda directory: ops.remove_member(directory, call["GroupName"], call["UserName"])
    )


async def update(call: Call) -> None:
    name = call["GroupName"]

    def change(directory: Directory) -> Directory:
        path = ops.get_group(directory, name).path
        new = call.get("NewGroupName") or name
        return ops.change_group(directory, name, new=new, path=call.get("NewPath") or path)

    await call.change(change)


async def delete(call: Call) -> None:
    name = call["GroupName"]

    def remove(directory: Directory) -> Directory:
        group = directory.group_index.get(name)
        if group is not None and (group.policies or group.inline):
            raise Refused(
                "DeleteConflict", f"Cannot delete entity, must remove its policies first: {name}"
            )
        return ops.remove_group(directory, name)

    await call.change(remove)
