"""Translates the grants of bucket keys for `holdfast config export` and `apply`.

A store binds a grant to one bucket, but a file names buckets, so that it can be applied to another store.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from iam import bucket_grants
from iam.model import Directory, User
from node.api.admin.key_buckets import read_buckets
from node.api.admin.services import RouteServices
from node.base.errors import CodedError
from node.services.identity.declarations import Declarations, Document, list_granted_buckets


async def export_inline_policies(
    services: RouteServices, users: Iterable[User], deadline: float
) -> dict[str, dict[str, Document]]:
    """Returns the inline policies of the users that have a grant, by user name."""
    holders = [(user, grants) for user in users if (grants := bucket_grants.list_grants(user))]
    names = (grant.bucket for _, grants in holders for grant in grants)
    buckets = await read_buckets(services, names, deadline)
    created = {name: info.created_s for name, info in buckets.items()}
    return {
        user.name: {
            policy.name: bucket_grants.make_portable(user, policy, created.get)
            for policy in user.inline
        }
        for user, _ in holders
    }


async def bind_declared_grants(
    services: RouteServices, wanted: Declarations, directory: Directory, deadline: float
) -> None:
    """Binds the grants in `wanted` to the account's present buckets. Raises CodedError if one has ended here."""
    names = list_granted_buckets(wanted)
    get_account = services.data.services.identity.get_account_id
    created = {
        name: info.created_s
        for name, info in (await read_buckets(services, names, deadline)).items()
        if get_account(info.owner) == directory.account
    }
    for name, user in wanted.users.items():
        policies = user.inline_policies or {}
        replaced = (
            _list_replaced_buckets(directory.user_index.get(name), created) if policies else ()
        )
        for title, document in policies.items():
            template = bucket_grants.find_template(name, user.path or "", title)
            if again := bucket_grants.list_unbound_buckets(document, template).intersection(
                replaced
            ):
                raise CodedError(
                    "InvalidRequest",
                    f"The keys of the user {name} were not made for the present bucket {min(again)}. Remove "
                    "the user from the file, or delete the user first to give those keys that bucket.",
                )
            policies[title] = bucket_grants.bind(document, template, created.get)


def _list_replaced_buckets(user: User | None, created: Mapping[str, float]) -> set[str]:
    """Returns the existing buckets of which the user was given only a predecessor."""
    grants = () if user is None else bucket_grants.list_grants(user)
    opened = {each.bucket for each in grants if each.opens(created.get(each.bucket))}
    return {each.bucket for each in grants if each.bucket in created} - opened
