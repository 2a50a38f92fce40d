"""Changes to a running node, each with the decisions that it may affect."""

import itertools

from tests.authorization.generator import SESSIONS
from tests.authorization.model import Caller
from tests.authorization.reference import as_list


def other_principals(comparison):
    """A statement about one principal never changes the result for another."""
    generator, world = comparison.generator, comparison.world
    named = {}
    for policy in world.resource_policies:
        identity = named[policy] = generator.near(policy.holder.account, world.users + world.roles)
        for effect in ("Allow", "Allow", "Deny"):
            _insert(generator, policy, generator.statement(policy, effect, identity.arn))
        comparison.deployment.save(policy)

    def is_named(request, _allowed):
        policies = [each.target.policy for each in request.needs if each.target.policy]
        return any(named[policy] is request.caller.identity for policy in policies)

    comparison.recheck("adding statements about one principal", is_named)


def split_and_reorder(comparison):
    """Splitting or reordering statements changes nothing."""
    generator = comparison.generator
    for policy in comparison.world.editable_policies:
        policy.statements = [
            part for each in policy.statements for part in _split(generator, policy, each)
        ]
        generator.shuffle(policy.statements)
        comparison.deployment.save(policy)
    comparison.recheck("splitting and reordering statements")


def added_deny(comparison):
    """Adding a Deny never allows more."""
    generator = comparison.generator
    for policy in comparison.world.editable_policies:
        if generator.chance(0.5):
            _insert(generator, policy, generator.statement(policy, "Deny"))
            comparison.deployment.save(policy)
    comparison.recheck("adding Deny statements", lambda _request, allowed: not allowed)


def restart(comparison):
    """A restart changes nothing."""
    comparison.deployment.server.stop()
    comparison.deployment.server.start()
    comparison.recheck("a restart")


def recreate(comparison):
    """A new user or role with a reused name inherits nothing, also after a restart. Old credentials stop working."""
    generator, world, deployment = comparison.generator, comparison.world, comparison.deployment
    identities = generator.sample(world.users, 4) + generator.sample(world.roles, 3)
    successors = []
    for identity in identities:
        deployment.delete_identity(identity)
        _forget(world, identity)
        if generator.chance(0.5):
            identity.policies, identity.groups, identity.boundary = [], [], None
        deployment.create_identity(identity)
        if identity.kind == "User":
            callers = [Caller("key", identity.account, identity)]
        else:
            callers = [generator.session(identity, name) for name in SESSIONS]
        for caller in callers:
            deployment.issue_credentials(caller)
        deployment.attach_policies(identity)
        if identity.policy:
            deployment.save(identity.policy)
        successors += callers
    step = "recreating users and roles"
    comparison.recheck(
        step, lambda request, allowed: request.caller.identity in identities and not allowed
    )
    comparison.check_callers(step, successors)
    restart(comparison)


def _forget(world, identity):
    """Records in the model that an identity was deleted."""
    sessions = map(identity.session_arn, SESSIONS) if identity.kind == "Role" else ()
    arns = {identity.arn, *sessions}
    for policy in world.resource_policies:
        policy.deleted |= arns
    for caller in world.callers:
        if caller.identity is identity:
            caller.state = "deleted"


def _insert(generator, policy, statement):
    policy.statements.insert(generator.randint(0, len(policy.statements)), statement)


def _split(generator, policy, statement):
    """Returns statements that together mean the same. A negated element cannot be split."""
    parts = {name: [value] for name, value in statement.items()}
    if "Action" in statement and generator.chance(0.7):
        parts["Action"] = as_list(statement["Action"])
    # In a bucket policy, an action must stay with a resource that it applies to.
    if "Resource" in statement and policy.kind != "bucket" and generator.chance(0.7):
        parts["Resource"] = as_list(statement["Resource"])
    if statement.get("Principal", "*") != "*" and generator.chance(0.7):
        parts["Principal"] = [{"AWS": each} for each in as_list(statement["Principal"]["AWS"])]
    return [dict(zip(parts, values, strict=True)) for values in itertools.product(*parts.values())]
