"""IAM actions on groups and their members."""

from __future__ import annotations

from functools import partial

from iam import directory as ops
from iam.errors import NoSuchGroup
from iam.model import Directory, Group
from node.api.iam import responses
from node.api.iam.errors import IamApiError
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest


async def create_group(call: IamRequest) -> Element:
    name, path = call["GroupName"], call.get("Path", "/")
    made = await call.update_directory(ops.add_group, name, now_s=call.now_s, path=path)
    return {"Group": responses.render_group(made, made.group_index[name])}


async def get_group(call: IamRequest) -> Element:
    directory = call.account_directory
    name = call["GroupName"]
    group = directory.groups_without_members.get(name)
    if group is None:
        raise NoSuchGroup(name)
    found, rest = call.paginate_names(
        partial(directory.iter_members, name), directory.user_index.get
    )
    users = [responses.render_user(directory, user) for user in found]
    return {"Group": responses.render_group(directory, group), "Users": users, **rest}


async def list_groups(call: IamRequest) -> Element:
    return _render_group_page(
        call, *call.paginate_table(call.account_directory.groups_without_members)
    )


async def list_groups_for_user(call: IamRequest) -> Element:
    ops.get_user(call.account_directory, call["UserName"])
    groups = call.account_directory.list_groups_without_members(call["UserName"])
    return _render_group_page(call, *call.paginate_by_path(groups))


def _render_group_page(call: IamRequest, found: list[Group], rest: Element) -> Element:
    listed = [responses.render_group(call.account_directory, group) for group in found]
    return {"Groups": listed, **rest}


async def add_user_to_group(call: IamRequest) -> None:
    await call.update_directory(ops.add_member, call["GroupName"], call["UserName"])


async def remove_user_from_group(call: IamRequest) -> None:
    await call.update_directory(ops.remove_member, call["GroupName"], call["UserName"])


async def update_group(call: IamRequest) -> None:
    name = call["GroupName"]

    def change(directory: Directory) -> Directory:
        path = ops.get_group(directory, name).path
        new = call.get("NewGroupName") or name
        return ops.change_group(directory, name, new=new, path=call.get("NewPath") or path)

    await call.update_directory(change)


async def delete_group(call: IamRequest) -> None:
    name = call["GroupName"]

    def remove(directory: Directory) -> Directory:
        group = directory.group_index.get(name)
        if group is not None and (group.policies or group.inline):
            raise IamApiError(
                "DeleteConflict", f"Cannot delete entity, must remove its policies first: {name}"
            )
        return ops.remove_group(directory, name)

    await call.update_directory(remove)
