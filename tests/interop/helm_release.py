"""A Helm release on a real control plane."""

from __future__ import annotations

import itertools
import json

import yaml

from tests.compat.chart import CHART
from tests.servers.process import until

DENIED = "would remove or reshape a pool"
_numbers = itertools.count()


class Release:
    """A release in a namespace of its own, which enforces the restricted Pod Security Standard."""

    def __init__(self, kube, name="holdfast"):
        self.kube, self.name, self.namespace = kube, name, f"storage-{next(_numbers)}"
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        metadata = {"name": self.namespace, "labels": labels}
        self.apply([{"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}])

    def kubectl(self, *words, **options):
        return self.kube.kubectl("-n", self.namespace, *words, **options)

    def helm(self, command, values, *more, chart=CHART, code=0):
        words = (command, self.name, chart, "-n", self.namespace, "-f", "-", *more)
        return self.kube.helm(*words, stdin=json.dumps(values), code=code)

    def rollback(self, *revision, code=0):
        return self.kube.helm("rollback", self.name, *revision, "-n", self.namespace, code=code)

    def render(self, values, chart=CHART):
        text = self.helm("template", values, chart=chart).stdout
        return [each for each in yaml.load_all(text, yaml.CSafeLoader) if each]

    def apply(self, documents, *more, code=0):
        text = yaml.dump_all(documents, Dumper=yaml.CSafeDumper)
        return self.kubectl("apply", "-f", "-", *more, stdin=text, code=code)

    def get(self, kind):
        return self.kube.get(kind, self.namespace)

    def sets(self):
        """Returns the identity and the specification of each StatefulSet."""
        found = self.get("statefulsets")
        return {name: (each["metadata"]["uid"], each["spec"]) for name, each in found.items()}

    def pods(self, count):
        return until(f"{count} pods", lambda: len(found := self.get("pods")) == count and found)

    def secret(self):
        return self.get("secrets")["holdfast-secrets"]

    def wait_for_policy(self):
        """The API server takes about a second to load a new admission policy."""
        name = next(iter(self.sets()))
        dry_run = ("set", "env", f"statefulset/{name}", "HOLDFAST_VOLUMES=x", "--dry-run=server")
        until("the policy", lambda: DENIED in self.kubectl(*dry_run, code=None).stderr, step_s=0.5)

    def administrator(self):
        """Returns Helm's options for a user who has rights in this namespace only."""
        self.kubectl("create", "rolebinding", "owner", "--clusterrole=admin", "--user=owner")
        can = ("auth", "can-i", "create", "statefulsets", "--as=owner")
        until("the role", lambda: self.kubectl(*can, code=None).returncode == 0)
        return ("--kube-as-user=owner",)
