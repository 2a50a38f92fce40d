"""Each way to export identities and bucket policies and import them into an empty node. None may change a decision."""

import base64
import json
from contextlib import contextmanager
from dataclasses import replace

import msgspec

from tests.authorization.model import DEFAULT_ACCOUNT, World
from tests.authorization.server import ROOT, run_server


def config_file(comparison):
    """`holdfast config export` and `apply`."""
    exported = comparison.deployment.server.command("config", "export", "--with-keys").encode()
    with (
        _restoring(comparison, "applying an exported configuration") as server,
        _rebuilding_the_rest(comparison),
    ):
        server.command("config", "apply", _write(server, exported))


def minio_archives(comparison):
    """`mc admin cluster iam export` and `bucket export`, and the commands that import their archives."""
    identities = _export_identities(comparison)
    comparison.check("removing what an archive cannot store", list(comparison.decisions))
    buckets = _export_buckets(comparison.deployment.server)
    with _restoring(comparison, "importing archives") as server, _rebuilding_the_rest(comparison):
        if comparison.generator.chance(0.5):
            server.minio_admin(ROOT, "PUT", "import-iam-v2", identities).checked()
        else:
            server.command("iam", "import", _write(server, identities))
        server.command("bucket", "import", _write(server, buckets))


def identity_copy(comparison):
    """The copy of all accounts' identities that `holdfast migrate adopt` makes, with buckets from an archive."""
    world, deployment = comparison.world, comparison.deployment
    identities = base64.b64decode(deployment.server.admin("/identities/export")["data"])
    buckets = _export_buckets(deployment.server)
    with _restoring(comparison, "copying the identities") as server:
        server.admin("/identities/copy", identities)
        server.command("bucket", "import", _write(server, buckets))
        rest = [replace(each, creator=None) for each in _of_other_accounts(world.buckets)]
        deployment.complete(World(world.accounts, buckets=rest))


def backup_file(comparison):
    """`holdfast backup create` and `restore`, after which nothing is left to rebuild."""
    old = comparison.deployment.server
    arguments = (old.folder / "backup", "--passphrase-file", _write(old, b"a passphrase"))
    old.command("backup", "create", *arguments)
    with _restoring(comparison, "restoring a backup") as server:
        server.command("backup", "restore", *arguments)
        # One seed's requests do not depend on every field.
        assert _read_stored_identities(server) == _read_stored_identities(old)


def _read_stored_identities(server):
    export = base64.b64decode(server.admin("/identities/export")["data"])
    directory = msgspec.msgpack.decode(export)["directory"]
    for each in (directory, *(account["identities"] for account in directory["accounts"])):
        del each["version"]
    return directory


@contextmanager
def _restoring(comparison, step):
    """Switches to an empty node, and repeats the requests there after the body has restored it."""
    deployment = comparison.deployment
    # Temporary credentials are valid only in the cluster that issued them.
    deployment.credentials = {
        caller: each
        for caller, each in deployment.credentials.items()
        if caller.kind not in ("token", "session")
    }
    with run_server() as deployment.server:
        yield deployment.server
        for bucket in comparison.world.buckets:
            deployment.fill_bucket(bucket)
        comparison.open_permitted_sessions()
        comparison.decisions = {
            request: allowed
            for request, allowed in comparison.decisions.items()
            if request.caller in deployment.credentials
        }
        comparison.recheck(step)


@contextmanager
def _rebuilding_the_rest(comparison):
    """Creates the roles and the other accounts, which root's export omits but its bucket policies name."""
    world, deployment = comparison.world, comparison.deployment
    rest = World(
        world.accounts,
        managed=_of_other_accounts(world.managed),
        groups=_of_other_accounts(world.groups),
        users=_of_other_accounts(world.users),
        roles=world.roles,
        buckets=_of_other_accounts(world.buckets),
        callers=[
            each for each in world.callers if each.kind != "key" or each.account != DEFAULT_ACCOUNT
        ],
    )
    deployment.create_accounts()
    deployment.create_identities(rest)
    yield
    deployment.complete(rest)


def _of_other_accounts(items):
    return [each for each in items if each.account != DEFAULT_ACCOUNT]


def _export_identities(comparison):
    """An export may refuse what it cannot store. Removes one such feature after another until it succeeds."""
    deployment = comparison.deployment
    removals = comparison.generator.sample([_remove_boundary, _remove_tag, _remove_path], 3)
    while True:
        response = deployment.server.minio_admin(ROOT, "GET", "export-iam")
        if not (400 <= response.status < 500 and removals):
            return response.checked().body
        remove = removals.pop()
        for user in comparison.world.users:
            if user.account == DEFAULT_ACCOUNT:
                remove(comparison, user)


def _remove_boundary(comparison, user):
    if user.boundary:
        comparison.deployment.change(user, "DeleteUserPermissionsBoundary")
        user.boundary = None


def _remove_tag(comparison, user):
    comparison.deployment.change(user, "UntagUser", **{"TagKeys.member.1": "team"})
    user.team = None


def _remove_path(comparison, user):
    comparison.deployment.change(user, "UpdateUser", NewPath="/")
    old_arn, user.path = user.arn, "/"
    # Principals are bound by id, so the stored policies follow the user without being saved again.
    for policy in comparison.world.resource_policies:
        for statement in policy.statements:
            name = "Principal" if "Principal" in statement else "NotPrincipal"
            statement[name] = json.loads(
                json.dumps(statement[name]).replace(f'"{old_arn}"', f'"{user.arn}"')
            )


def _export_buckets(server):
    return server.minio_admin(ROOT, "GET", "export-bucket-metadata").checked().body


def _write(server, data):
    path = server.folder / "export"
    path.write_bytes(data)
    return path
