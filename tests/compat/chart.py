"""Renders the Helm chart for several sets of values."""

from __future__ import annotations

import json
import os
import subprocess
from typing import Any

import yaml

from tests.compat.cli_client import find_node_modules
from tests.servers.process import find_program
from tests.unit.project.documents import ROOT

CHART = ROOT / "deploy/helm/holdfast"
NAMESPACE = "storage"
KUBERNETES = "1.34"

Document = dict[str, Any]

LOCAL = {
    "name": "local",
    "nodes": 3,
    "drives": 2,
    "size": "1Ti",
    "hosts": ["m1", "m2", "m3"],
    "paths": ["/mnt/a", "/mnt/b"],
}
SITES = {
    "name": "more",
    "drives": 1,
    "size": "1Ti",
    "storageClass": "fast",
    "sites": [
        {"name": "bonn", "nodes": 2, "nodeSelector": {"topology.kubernetes.io/zone": "bonn"}},
        {"name": "kiel", "nodes": 2},
        {"name": "ulm", "nodes": 2},
    ],
}
EVERYTHING = {
    "tls": {
        "issuer": {"kind": "ClusterIssuer", "name": "internal-ca"},
        "names": ["s3.example.com"],
    },
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "prometheusRule": {"enabled": True},
    "dashboard": {"enabled": True},
    "settings": {"region": "eu-west-1"},
    "extraEnv": [{"name": "HOLDFAST_LOG_LEVEL", "value": "debug"}],
    "antiAffinity": "preferred",
    "ingress": {"enabled": True, "host": "s3.example.com", "className": "public"},
    "declare": {"buckets": {"photos": {}}},
}
TOPOLOGIES: dict[str, dict[str, Any]] = {
    "defaults": {},
    "everything": EVERYTHING,
    "local drives": {"pools": [LOCAL]},
    "sites": {"pools": [SITES], **EVERYTHING},
    "two pools": {"pools": [LOCAL, {**LOCAL, "name": "second"}], "parity": 2},
}


def run_helm(*words: str, values: object = None) -> str:
    done = subprocess.run(
        [find_program("helm"), *words, *(["--values", "-"] if values is not None else [])],
        input=json.dumps(values),
        capture_output=True,
        text=True,
        timeout=60,
        env={"PATH": os.environ["PATH"], "HOME": str(ROOT / "var/tools")},
    )
    if done.returncode:
        raise AssertionError(done.stdout + done.stderr)
    return done.stdout


def render(values: object = None, release: str = "holdfast") -> list[Document]:
    given = ["template", release, str(CHART), "--namespace", NAMESPACE]
    text = run_helm(*given, "--kube-version", KUBERNETES, values=values or {})
    return [each for each in yaml.load_all(text, yaml.CSafeLoader) if each]


def filter_by_kind(documents: list[Document], kind: str) -> list[Document]:
    return [each for each in documents if each["kind"] == kind]


def pods(documents: list[Document]) -> dict[str, Document]:
    """Returns each pod's container by pod name."""
    return {
        f"{each['metadata']['name']}-{number}": each["spec"]["template"]["spec"]["containers"][0]
        for each in filter_by_kind(documents, "StatefulSet")
        for number in range(each["spec"]["replicas"])
    }


def environment(pod: str, container: Document) -> dict[str, str]:
    """Returns the container's environment as Kubernetes expands it, without values from secrets."""
    given = {each["name"]: each["value"] for each in container["env"] if "value" in each}
    return {name: value.replace("$(POD_NAME)", pod) for name, value in given.items()}


def is_custom(document: Document) -> bool:
    """Returns whether cert-manager or the Prometheus operator defines the document's kind."""
    return document["apiVersion"].startswith(("cert-manager.io/", "monitoring.coreos.com/"))


_VALIDATE = """
import {readFileSync} from "node:fs";
for (const each of JSON.parse(readFileSync(0))) {
  const of = each.kind === "Certificate" ? "cert-manager/cert-manager.io" : "prometheus-operator/monitoring.coreos.com";
  const module = await import(`@kubernetes-models/${of}/v1/${each.kind}`);
  new module[each.kind](each).validate();
}
"""


def validate_custom(documents: list[Document]) -> None:
    """Checks the custom resources against their schemas. The API server checks the rest in test_helm.py."""
    documents = [each for each in documents if is_custom(each)]
    if not documents:
        return
    done = subprocess.run(
        [find_program("node"), "--input-type=module", "--eval", _VALIDATE],
        cwd=find_node_modules(),
        input=json.dumps(documents),
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
