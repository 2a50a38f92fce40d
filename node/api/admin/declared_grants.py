"""Translates the grants of bucket keys for `holdfast config export` and `apply`.

A store binds a grant to one bucket, but a file names buckets, so that it can be applied to another store.
"""

from __future__ import annotations

from collections.abc import Iterable

from iam import bucket_grants
from iam.model import User
from node.api.admin.key_buckets import read_buckets
from node.api.admin.services import RouteServices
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
    services: RouteServices, wanted: Declarations, account: str, deadline: float
) -> None:
    """Binds the grants in `wanted` to the account's present buckets."""
    names = list_granted_buckets(wanted)
    get_account = services.data.services.identity.get_account_id
    created = {
        name: info.created_s
        for name, info in (await read_buckets(services, names, deadline)).items()
        if get_account(info.owner) == account
    }
    for name, user in wanted.users.items():
        policies = user.inline_policies or {}
        for title, document in policies.items():
            template = bucket_grants.find_template(name, user.path or "", title)
            policies[title] = bucket_grants.bind(document, template, created.get)
