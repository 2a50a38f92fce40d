"""Admin API routes for the policies of LDAP users and groups. A DN may contain slashes, so it is in the query."""

from __future__ import annotations

from functools import partial

from fastapi import APIRouter, Request

from iam.errors import NotAttached
from iam.ldap_mappings import MappingKind, get_mapping_kind
from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.iam.ldap_mappings import LdapMappings


def add_ldap_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    def open_mappings(request: Request) -> LdapMappings:
        authorize = partial(access.authorize_iam_action, request)
        return LdapMappings(authorize, services.authorizer.ldap, get_request_deadline(request))

    @router.get("/ldap/policies")
    async def list_ldap_policies(
        request: Request, kind: MappingKind, name: str
    ) -> models.LdapPolicies:
        """Lists the policies of an LDAP group, or of a user and their groups. `name` is a DN or a login name."""
        found = await open_mappings(request).list_for_entry(kind, name)
        mappings = (
            models.LdapMapping(
                kind=get_mapping_kind(each).value,
                dn=each.ldap_dn,
                policies=each.policies,
                group=each.name,
            )
            for each in found.mappings
        )
        return models.LdapPolicies(dn=found.dn, mappings=tuple(mappings))

    @router.put("/ldap/policies/{policy}")
    async def attach_ldap_policy(
        request: Request, policy: str, kind: MappingKind, name: str
    ) -> models.LdapEntry:
        """Attaches a policy to a user or group that the LDAP server has."""
        dn, changed = await open_mappings(request).attach(kind, name, [policy])
        if changed:  # the request's path does not show the DN
            services.log.info("identity changed", change=f"attach policy {policy} to {dn}")
        return models.LdapEntry(dn=dn)

    @router.delete("/ldap/policies/{policy}")
    async def detach_ldap_policy(
        request: Request, policy: str, kind: MappingKind, name: str
    ) -> models.LdapEntry:
        """Detaches a policy. With a DN, this needs neither the LDAP server nor the entry."""
        dn, changed = await open_mappings(request).detach(kind, name, [policy])
        if not changed:
            raise NotAttached(policy, dn)
        services.log.info("identity changed", change=f"detach policy {policy} from {dn}")
        return models.LdapEntry(dn=dn)
