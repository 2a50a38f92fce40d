"""Explains what to use instead of the calls of MinIO's admin API that Holdfast does not serve."""

from __future__ import annotations

from node.api.minio.types import MinioAdminError

# The first entry with a word that occurs in the call's path applies.
_ALTERNATIVES: tuple[tuple[tuple[str, ...], str], ...] = (
    (("revoke-tokens/ldap",), "use `holdfast user disable`, or disable the user in the directory"),
    (("ldap",), "set MINIO_IDENTITY_LDAP_* or HOLDFAST_LDAP on every node, and restart the nodes"),
    (
        ("idp", "revoke-tokens", "temporary-account"),
        "set MINIO_IDENTITY_OPENID_* on every node, or register an OpenID Connect provider with "
        "`aws iam create-open-id-connect-provider` and give its users a role",
    ),
    (
        ("config",),
        "set HOLDFAST_ environment variables, such as HOLDFAST_WEBHOOKS and HOLDFAST_EVENT_BROKERS for "
        "notification targets, and restart the node; `holdfast config` shows the settings",
    ),
    (("import-bucket-metadata",), "use `holdfast bucket import ARCHIVE`"),
    (
        ("site-replication",),
        "use `holdfast standby`; `holdfast standby invite` sets up a second site",
    ),
    (
        ("remote-target", "replication", "bandwidth"),
        "name the other site in HOLDFAST_REPLICATION_TARGETS, and run "
        "`holdfast replication add BUCKET... --to TARGET`",
    ),
    (("tier",), "define cold storage in HOLDFAST_STORAGE_CLASSES, and use it in lifecycle rules"),
    (("pools", "rebalance"), "use `holdfast pool`; data is rebalanced automatically"),
    (("kms",), "use `holdfast encryption` to manage master keys"),
    (
        ("heal",),
        "repair is automatic; `holdfast heal` shows it and starts a scrub",
    ),
    (("lock",), "use `holdfast locks`"),
    (("update",), "install the new version on each node, and run `holdfast node restart --all`"),
    (("-job",), "use `holdfast migrate` to copy buckets and lifecycle rules to expire objects"),
    (("speedtest",), "use an S3 benchmark such as `warp`"),
    (("metrics", "scanner"), "read /metrics, or use `holdfast status` and `holdfast jobs`"),
    (("healthinfo", "inspect", "profil"), "use `holdfast support`"),
)
_OTHERWISE = "`holdfast --help` lists the administration commands"


def unsupported_call_error(method: str, path: str) -> MinioAdminError:
    advice = next(
        (text for words, text in _ALTERNATIVES if any(word in path for word in words)), _OTHERWISE
    )
    return MinioAdminError(
        "NotImplemented",
        f"Holdfast does not implement {method} {path[:100]} of the MinIO admin API: {advice}",
    )
