"""Compares the node's decisions with the reference and with the node's own earlier decisions."""

import json
from collections import Counter

from tests.authorization.deployment import Deployment
from tests.authorization.generator import Generator, assume_role_access
from tests.authorization.model import Access, Request
from tests.authorization.operations import POLICY_WRITES, is_allowed
from tests.authorization.reference import decide, decide_request, identity_policies

REQUESTS = 500


class WrongDecision(AssertionError):
    """The node allowed or denied a request that it should not have. A failure of the setup is never this."""


class Comparison:
    """One seed's world on one node."""

    def __init__(self, seed, server, generator=Generator):
        self.deployment = Deployment(server)
        self.generator = generator(seed, list(self.deployment.owners))
        self.world = self.generator.world
        self.decisions = {}  # whether the node last allowed each request that `recheck` repeats
        self.counts = Counter()  # by operation and deciding rule

    def start(self):
        self.deployment.create_identities(self.world)
        self.deployment.complete(self.world)
        self.open_permitted_sessions()
        self.check("storing the policies", self.generator.requests(REQUESTS))

    def open_permitted_sessions(self):
        """Opens the role sessions that generated callers request, if the current policies permit them."""
        for caller in self.world.callers:
            if caller.kind == "session" and caller.source in self.deployment.credentials:
                access = assume_role_access(caller.identity, caller.session_name)
                request = Request(caller.source, "AssumeRole", [access])
                self.check("opening a session", [request])
                if self.decisions[request]:
                    self.deployment.issue_credentials(caller)

    def check(self, step, requests):
        """Requires that the node decides each request as the reference does."""
        for request in requests:
            self._compare(step, request, is_allowed(self.deployment, request))

    def check_callers(self, step, callers):
        """Checks new requests of these callers, without writing to any policy."""
        requests = self.generator.requests(REQUESTS // 2, callers)
        self.check(step, [each for each in requests if each.operation not in POLICY_WRITES])

    def check_key_creation(self, caller, allowed):
        """Compares the result of a signed-in person's request for a key of their own."""
        request = Request(
            caller, "CreateAccessKey", [Access("iam:CreateAccessKey", caller.identity)]
        )
        if allowed != decide_request(request).allows:
            self.fail("the reference disagrees", request, allowed)

    def recheck(self, step, may_change=lambda request, allowed: False):
        """Repeats the earlier requests. Only the decisions that `may_change` accepts may differ from before."""
        for request, before in self.decisions.items():
            allowed = is_allowed(self.deployment, request)
            if allowed != before and not may_change(request, allowed):
                self.fail(f"{step} changed a decision", request, allowed)
            self._compare(step, request, allowed)

    def _compare(self, step, request, allowed):
        rule = decide_request(request)
        if allowed != rule.allows:
            self.fail(f"the reference disagrees after {step}", request, allowed)
        self.counts[request.operation, rule] += 1
        # Saving a policy again would hide what a restart, a restore or a deletion did to the stored one.
        if request.operation not in POLICY_WRITES:
            self.decisions[request] = allowed

    def fail(self, problem, request, allowed):
        caller = request.caller
        lines = [
            f"{problem}: the node {'allowed' if allowed else 'denied'} {request.operation}",
            f"caller: {caller}",
        ]
        for access in request.needs:
            lines.append(
                f"needs: {access.action} on {access.resource} in {access.target.account} {access.context}"
            )
            lines.append(f"reference: {decide(caller, access).value}")
        involved = {
            "resource policy": [each.target.policy for each in request.needs if each.target.policy],
            "identity policy": identity_policies(caller),
            "boundary": caller.boundaries,
            "session policy": caller.session_policies,
            "key policy": caller.key_policies,
        }
        for use, policies in involved.items():
            for policy in dict.fromkeys(policies):
                lines.append(
                    f"{use} of {policy.holder.arn}:" if policy.holder else f"{use} {policy.name}:"
                )
                lines += [f"  {json.dumps(each)}" for each in policy.statements]
                lines += [f"  deleted since it was saved: {arn}" for arn in sorted(policy.deleted)]
        raise WrongDecision("\n".join(lines))
