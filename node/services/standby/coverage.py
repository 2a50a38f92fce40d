"""Finds the differences between the settings of a primary and its standby that would matter after a promotion."""

from __future__ import annotations

import hmac

import msgspec

from node.base.config.settings import Settings


class StoreFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What applications depend on in a node's settings. Whatever may contain a secret is a keyed digest."""

    root: bytes = b""
    region: str = ""
    compatibility: str = ""
    vault: bytes = b""
    # By variable, what its entries lead to, by their names.
    entries: dict[str, dict[str, bytes]] = {}


_EFFECTS = {
    "HOLDFAST_REPLICATION_TARGETS": "replication there would stop",
    "HOLDFAST_STORAGE_CLASSES": "lifecycle rules could not move objects there",
    "HOLDFAST_WEBHOOKS": "events would not arrive there",
    "HOLDFAST_EVENT_BROKERS": "events would not arrive there",
    "HOLDFAST_OPENID_PROVIDERS": "its users could not log in or use their access keys",
    "HOLDFAST_OPENID_LOGINS": "its users could not log in to the console",
    "HOLDFAST_LDAP": "its users could not log in or use their access keys",
    "HOLDFAST_DOMAIN": "requests to BUCKET.DOMAIN would fail",
    "HOLDFAST_WEBSITE_DOMAIN": "websites would not be served",
}


def describe_store(settings: Settings, secret: bytes) -> StoreFacts:
    """`secret` is the link's, so only the two stores can test a guess against a digest."""

    def digest(*values: object) -> bytes:
        return hmac.digest(secret, b"holdfast standby facts" + ascii(values).encode(), "sha256")

    # A site may have its own targets, webhooks and brokers under the same names, so only the names count.
    named = {
        "HOLDFAST_REPLICATION_TARGETS": settings.replication_targets,
        "HOLDFAST_STORAGE_CLASSES": settings.storage_classes,
        "HOLDFAST_WEBHOOKS": settings.webhooks,
        "HOLDFAST_EVENT_BROKERS": settings.event_brokers,
        "HOLDFAST_OPENID_LOGINS": settings.openid_logins,
        "HOLDFAST_DOMAIN": settings.domains,
        "HOLDFAST_WEBSITE_DOMAIN": [settings.website_domain] if settings.website_domain else [],
    }
    entries = {variable: dict.fromkeys(names, b"") for variable, names in named.items()}
    entries["HOLDFAST_OPENID_PROVIDERS"] = {
        name: digest(each.id, each.claim, each.role_policies)
        for name, each in settings.openid_providers.items()
    }
    if ldap := settings.ldap:  # a site may have its own replicas and lookup account
        searches = digest(ldap.user_bases, ldap.user_filter, ldap.group_bases, ldap.group_filter)
        entries["HOLDFAST_LDAP"] = {"bases and filters": searches}
    return StoreFacts(
        root=digest(settings.root_user, settings.root_password.value),
        region=settings.region,
        compatibility="minio" if settings.minio_compatible else "aws",
        vault=digest(settings.vault) if settings.vault else b"",
        entries=entries,
    )


def list_uncovered(primary: StoreFacts, standby: StoreFacts) -> list[str]:
    """Returns a sentence and a remedy for each difference. What only the standby has does not matter."""
    found = []
    if primary.root != standby.root:
        found.append(
            "The root key differs. If applications use it, give the standby the primary's "
            "HOLDFAST_ROOT_USER and HOLDFAST_ROOT_PASSWORD."
        )
    if primary.region != standby.region:
        found.append(
            f"The standby's region is {standby.region}, so it may refuse requests that are signed for "
            f"{primary.region}. Set HOLDFAST_REGION={primary.region} on the standby."
        )
    if primary.compatibility != standby.compatibility:
        found.append(
            "The standby responds differently where MinIO and AWS differ. "
            f"Set HOLDFAST_COMPATIBILITY={primary.compatibility} on the standby."
        )
    if primary.vault and not standby.vault:
        found.append(
            "Objects that are encrypted with keys in Vault are copied, but the standby cannot read them. "
            "Set HOLDFAST_VAULT and HOLDFAST_VAULT_TOKEN_FILE on the standby."
        )
    elif primary.vault and primary.vault != standby.vault:
        found.append(
            "The standby has another HOLDFAST_VAULT. It can read objects that are encrypted with keys in Vault "
            "only if that server has the same keys."
        )
    for variable, effect in _EFFECTS.items():
        own = standby.entries.get(variable, {})
        for name, digest in primary.entries.get(variable, {}).items():
            # A provider is identified by its digest, whatever its name.
            if not (digest in own.values() if digest else name in own):
                found.append(
                    f"The standby lacks the primary's {name!r} in {variable}, so {effect}. Copy that setting."
                )
    return found
