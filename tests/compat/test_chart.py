"""The Helm chart renders valid resources, and settings with which the nodes start."""

from __future__ import annotations

import base64
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from pathlib import Path

import pytest
import yaml

from erasure.geometry import compute_tolerance
from node.base.config.settings import Settings, load_settings
from node.base.config.sizes import parse_binary_size
from node.base.config.volumes import parse_volumes
from node.base.config.workers import describe_insufficient_memory
from node.cli.client import probe_http_status
from tests.cluster.dev_cluster import free_base_port
from tests.compat.chart import (
    CHART,
    EVERYTHING,
    LOCAL,
    NAMESPACE,
    SITES,
    TOPOLOGIES,
    Document,
    environment,
    filter_by_kind,
    pods,
    render,
    run_helm,
    validate_custom,
)
from tests.unit.project import documents
from tests.unit.project.documents import ROOT


def settings_of(pod: str, container: Document, secrets: Path) -> Settings:
    environ = environment(pod, container)
    for name in ("root-user", "root-password", "cluster-secret"):
        (secrets / name).write_text("of-a-test-with-enough-characters")
    return load_settings(
        {}, {k: v.replace("/etc/holdfast/secrets", str(secrets)) for k, v in environ.items()}
    )


@pytest.mark.parametrize("values", TOPOLOGIES.values(), ids=TOPOLOGIES)
def test_every_pod_is_a_node(values: Document, tmp_path: Path) -> None:
    run_helm("lint", "--strict", str(CHART), values=values)
    documents = render(values)
    validate_custom(documents)
    every = pods(documents)
    domain = f"holdfast-nodes.{NAMESPACE}.svc.cluster.local"
    for pod, container in every.items():
        settings = settings_of(pod, container, tmp_path)
        assert settings.node == f"{pod}.{domain}:9002"
        assert settings.node_names == tuple(f"{each}.{domain}:9002" for each in every)
        mounts = [each["mountPath"] for each in container["volumeMounts"]]
        assert set(settings.local_drive_paths) == {
            path for path in mounts if path.startswith("/data")
        }
        assert settings.warnings == ()
    claims = {
        f"{claim['metadata']['name']}-{each['metadata']['name']}-{number}"
        for each in filter_by_kind(documents, "StatefulSet")
        for claim in each["spec"]["volumeClaimTemplates"]
        for number in range(each["spec"]["replicas"])
    }
    bound = {
        each["spec"]["claimRef"]["name"] for each in filter_by_kind(documents, "PersistentVolume")
    }
    assert bound == (claims if bound else set())
    for certificate in filter_by_kind(documents, "Certificate"):
        assert {f"{each}.{domain}" for each in every} < set(certificate["spec"]["dnsNames"])


@pytest.mark.parametrize("has_sites", [False, True])
def test_added_node_extends_its_pool_and_changes_no_other_pod(
    has_sites: bool, tmp_path: Path
) -> None:
    pool, change = LOCAL, {"addedNodes": 1, "hosts": [*LOCAL["hosts"], "m4"]}
    if has_sites:
        bonn, *others = SITES["sites"]
        pool, change = SITES, {"sites": [{**bonn, "addedNodes": 1}, *others]}
    before, after = (
        render({"pools": [{**pool, "name": "first"}, second], **EVERYTHING})
        for second in (pool, pool | change)
    )
    for each in (
        *filter_by_kind(before, "StatefulSet"),
        *filter_by_kind(before, "PersistentVolume"),
    ):
        assert each["spec"] in [other.get("spec") for other in after]
    (pod,) = pods(after).keys() - pods(before)
    settings = settings_of(pod, pods(after)[pod], tmp_path)
    assert settings.admitting_nodes == settings.pools[1].nodes
    assert settings.volumes[-1].site == ("bonn" if has_sites else "")
    assert settings.volumes[-1].host in filter_by_kind(after, "Certificate")[0]["spec"]["dnsNames"]
    for volume in filter_by_kind(after, "PersistentVolume"):
        assert ("m4" in str(volume["spec"]["nodeAffinity"])) == (pod in volume["metadata"]["name"])


def test_settings_of_every_yaml_type_reach_the_node(tmp_path: Path) -> None:
    provider = {"config_url": "https://id.example.com/c", "client_id": "s3"}
    given = {
        "event_queue_limit": 5_000_000,
        "direct_io": False,  # YAML reads `off` so
        "domain": ["a.example.com", "b.example.com"],
        "openid_providers": {"work": provider},
        "region": None,
    }
    settings = settings_of(*pods(render({"settings": given})).popitem(), tmp_path)
    assert (settings.event_queue_limit, settings.direct_io) == (5_000_000, False)
    assert settings.domains == ("a.example.com", "b.example.com") and settings.any_region
    assert list(settings.openid_providers) == ["work"]


def test_public_hosts_set_the_urls_unless_the_values_do(tmp_path: Path) -> None:
    hosts = {"enabled": True, "host": "s3.example.com", "consoleHost": "ui.example.com"}
    route = hosts | {"tls": False, "parentRefs": [{"name": "public"}]}
    own = {
        "settings": {"s3_url": "https://s3.example.com:8443"},
        "extraEnv": [{"name": "HOLDFAST_CONSOLE_URL", "value": "https://example.com/ui"}],
    }
    for values, *urls in (
        ({}, None, None),
        ({"ingress": hosts}, "https://s3.example.com", "https://ui.example.com"),
        ({"httpRoute": route}, "http://s3.example.com", "http://ui.example.com"),
        ({"ingress": hosts | {"consoleHost": ""}}, "https://s3.example.com", None),
        ({"ingress": hosts, **own}, "https://s3.example.com:8443", "https://example.com/ui"),
    ):
        pod, container = pods(render(values)).popitem()
        settings = settings_of(pod, container, tmp_path)
        assert [settings.s3_url, settings.console_url] == urls
        assert settings.serves_proxied_metrics == (not values)
        assert len({each["name"] for each in container["env"]}) == len(container["env"])


def test_the_chart_has_the_version_of_the_program() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert chart["version"] == chart["appVersion"] == version


def test_invalid_values_are_named() -> None:
    single = {"single": {"enabled": True}}
    for values, message in (
        ({"pool": []}, "pool"),
        ({"pools": [{**LOCAL, "hosts": ["m1"]}]}, "as many `hosts`"),
        ({"pools": [{**LOCAL, "paths": ["/a"]}]}, "as many `paths`"),
        ({"pools": [{**LOCAL, "addedNodes": 1}]}, "as many `hosts`"),
        ({"pools": [{**SITES, "addedNodes": 1}]}, "in one of its `sites`"),
        ({"antiAffinity": "no"}, "antiAffinity"),
        ({"enabled": False}, "add `condition: holdfast.enabled`"),
        ({"single": {"existingClaim": "minio"}}, "without `single.enabled: true`"),
        ({"single": {"enabled": True}, "parity": 1}, "remove `parity`"),
        ({**single, "settings": {"volumes": "/a"}}, "HOLDFAST_VOLUMES would move"),
        ({**single, "extraEnv": [{"name": "MINIO_VOLUMES", "value": "/a"}]}, "VOLUMES would move"),
        (
            {**single, **EVERYTHING, "extraEnv": [{"name": "MINIO_BROWSER", "value": "Off"}]},
            "closes the port",
        ),
        ({"secrets": {"userKey": "rootUser"}}, "keys of `secrets.existing`"),
        ({"ingress": {"enabled": True}}, "needs `host`"),
        ({"ingress": {"enabled": True, "host": "https://s3.example.com"}}, "/ingress/host"),
        ({"ingress": {"enabled": True, "host": "s3", "consoleHost": "s3"}}, "must differ"),
        ({"ingress": {"tls": False, "tlsSecret": "tls"}}, "no effect with `tls: false`"),
        ({"httpRoute": {"enabled": True, "host": "s3"}}, "needs `parentRefs`"),
        ({"declare": {"bucket": {"photos": {}}}}, "'bucket' not allowed"),
        ({"declare": {"users": {"u": {"keys": [{"id": "k", "secret_file": "f"}]}}}}, "either"),
        ({"pools": [LOCAL, LOCAL]}, "share the StatefulSet holdfast-local"),
        ({"removedPools": ["pool0"]}, "both `pools` and `removedPools`"),
        ({"extraVolumes": [{"name": "disk1", "emptyDir": {}}]}, "disk1 is already in use"),
        ({"extraVolumeMounts": [{"name": "ca", "mountPath": "/ca"}]}, "there is no volume ca"),
        (
            {
                "extraVolumes": [{"name": "ca", "emptyDir": {}}],
                "extraVolumeMounts": [{"name": "ca", "mountPath": "/data/disk2/"}],
            },
            "/data/disk2/ is already in use",
        ),
    ):
        with pytest.raises(AssertionError, match=message):
            render(values)


@pytest.mark.parametrize(
    ("drives", "limit"),
    [(16, "256MiB"), (24, "895M"), (24, "939524096"), (60, "1g"), (60, "2 GiB")],
)
def test_chart_refuses_the_memory_limits_that_a_node_refuses(drives: int, limit: str) -> None:
    pool = {"name": "large", "nodes": 4, "drives": drives, "size": "1Ti"}
    values = {"pools": [pool], "memoryLimit": limit}
    if describe_insufficient_memory(1, parse_binary_size(limit), drives):
        with pytest.raises(AssertionError, match="need more memory"):
            render(values)
    else:
        assert filter_by_kind(render(values), "StatefulSet")


def test_disruption_budget_matches_failure_tolerance() -> None:
    for nodes, drives, parity in (
        (1, 4, None), (2, 4, None), (3, 1, None), (3, 4, None), (4, 1, None), (4, 1, 1), (4, 4, None),
        (4, 4, 3), (4, 4, 4), (6, 4, 1), (6, 4, 2), (16, 4, 1), (18, 4, None), (20, 3, 1), (20, 3, 2),
    ):  # fmt: skip
        tolerates = compute_tolerance(nodes, drives, parity).write_nodes_dark > 0
        pool = {"name": "pool0", "nodes": nodes, "drives": drives, "size": "1Ti"}
        documents = render({"pools": [pool], "parity": parity})
        (budget,) = filter_by_kind(documents, "PodDisruptionBudget")
        assert budget["spec"]["maxUnavailable"] == int(tolerates), (nodes, drives, parity)
        assert all(("lifecycle" in each) is tolerates for each in pods(documents).values())


def test_rendering_is_repeatable_and_contains_no_credentials() -> None:
    documents = render()
    assert documents == render()
    assert "data" not in filter_by_kind(documents, "Secret")[0]
    own = render({"secrets": {"existing": "mine"}})
    assert not {"Secret", "Job", "Role"} & {each["kind"] for each in own}


def test_kubernetes_before_1_30_gets_no_admission_policy() -> None:
    for version, expected in (("1.29.9-eks-1", False), ("1.30.0-gke.1", True)):
        text = run_helm("template", str(CHART), "--kube-version", version)
        assert ("kind: ValidatingAdmissionPolicy" in text) is expected


def test_rules_and_dashboard_are_those_of_the_project() -> None:
    documents = render(EVERYTHING)
    (rules,) = filter_by_kind(documents, "PrometheusRule")
    assert rules["spec"] == yaml.safe_load((ROOT / "alerts.yml").read_text())
    (shown,) = filter_by_kind(documents, "ConfigMap")
    dashboard = (ROOT / "monitoring/grafana/holdfast.json").read_text()
    assert shown["data"]["holdfast.json"].strip() == dashboard.strip()


def test_documented_examples_render() -> None:
    text = documents.read_document("docs/deploy/kubernetes.md")
    found = 0
    for block in documents.parse_blocks(text):
        if block.language == "yaml":
            assert render(yaml.safe_load(block.text))
            found += 1
        for line in block.text.splitlines():
            if line.startswith(("helm install", "helm upgrade")):
                words = shlex.split(line)[2:]
                left_out = ("--create-namespace", "--values", "values.yaml")
                assert run_helm("template", *(each for each in words if each not in left_out))
                found += 1
    assert found == 5


class Pods:
    """Runs the containers of a rendered chart as processes, with their commands, variables and secrets.

    Host names become loopback addresses, and volumes become directories.
    """

    def __init__(self, documents: list[Document], directory: Path) -> None:
        self.containers = pods(documents)
        self.directory = directory
        base = free_base_port(len(self.containers))
        self.ports = {pod: base + 10 * number for number, pod in enumerate(self.containers)}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        for name in ("root-user", "root-password", "cluster-secret"):
            (directory / name).write_text(f"{name}-with-enough-characters")

    def environment(self, pod: str) -> dict[str, str]:
        given = environment(pod, self.containers[pod])
        volumes = " ".join(
            f"127.0.0.1:{self.ports[(name := each.host.partition('.')[0])] + 2}{self.directory}/{name}{each.path}"
            for each in parse_volumes(given["HOLDFAST_VOLUMES"])
        )
        port = self.ports[pod]
        own = {k: v.replace("/etc/holdfast/secrets", str(self.directory)) for k, v in given.items()}
        return {
            **{k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")},
            **own,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOLDFAST_VOLUMES": volumes,
            "HOLDFAST_NODE": f"127.0.0.1:{port + 2}",
            "HOLDFAST_ENDPOINT": f"http://127.0.0.1:{port}",
            "HOLDFAST_S3_LISTEN": f"127.0.0.1:{port}",
            "HOLDFAST_CONSOLE_LISTEN": f"127.0.0.1:{port + 1}",
            "HOLDFAST_PEER_LISTEN": f"127.0.0.1:{port + 2}",
        }

    def start(self, pod: str) -> None:
        container = self.containers[pod]
        for mount in container["volumeMounts"]:
            if mount["mountPath"].startswith("/data"):
                (self.directory / f"{pod}{mount['mountPath']}").mkdir(parents=True, exist_ok=True)
        environ = self.environment(pod)
        words = [*container["command"], *container["args"]]
        program = shutil.which(words[0], path=environ["PATH"])
        assert program
        with (self.directory / f"{pod}.log").open("ab") as log:
            self.processes[pod] = subprocess.Popen(
                [program, *words[1:]], env=environ, stdout=log, stderr=log
            )

    def start_declare_job(self, documents: list[Document], pod: str) -> subprocess.Popen[bytes]:
        """The Service leads to `pod`."""
        secret, job = (each for each in documents if "-declare-" in each["metadata"]["name"])
        for name, content in secret["data"].items():
            (self.directory / name).write_bytes(base64.b64decode(content))
        (container,) = job["spec"]["template"]["spec"]["containers"]
        words = [*container["command"], *container["args"]]
        words = [each.replace("/etc/holdfast/declare", str(self.directory)) for each in words]
        names = {"PATH", *(each["name"] for each in container["env"])}
        environ = {name: value for name, value in self.environment(pod).items() if name in names}
        self.processes["job"] = subprocess.Popen(words, env=environ, stdout=subprocess.PIPE)
        return self.processes["job"]

    def probe(self, pod: str, name: str) -> bool:
        probe = self.containers[pod][name]["httpGet"]
        assert probe["port"] == "s3"
        url = f"{probe['scheme'].lower()}://127.0.0.1:{self.ports[pod]}"
        return 200 <= probe_http_status(url, probe["path"]) < 400

    def until(self, pod: str, name: str) -> None:
        end = time.monotonic() + 90
        while not self.probe(pod, name):
            assert self.processes[pod].poll() is None, (self.directory / f"{pod}.log").read_text()
            assert time.monotonic() < end, (self.directory / f"{pod}.log").read_text()
            time.sleep(0.1)

    def hook(self, pod: str) -> subprocess.Popen[str]:
        """Starts the pod's preStop hook."""
        command = self.containers[pod]["lifecycle"]["preStop"]["exec"]["command"]
        return subprocess.Popen(
            command, env=self.environment(pod), stdout=subprocess.PIPE, text=True
        )

    def kill(self) -> None:
        for process in self.processes.values():
            process.send_signal(signal.SIGKILL)
            process.wait(30)


@pytest.mark.timeout(400)
def test_pods_form_a_cluster_and_stop_only_when_safe(tmp_path: Path) -> None:
    pool = {"name": "pool0", "nodes": 3, "drives": 1, "size": "1Ti"}
    documents = render({"pools": [pool], "declare": {"buckets": {"photos": {"quota": "1GiB"}}}})
    world = Pods(documents, tmp_path)
    first, second, third = world.containers
    try:
        job = world.start_declare_job(documents, first)
        world.start(first)
        world.until(first, "startupProbe")
        assert world.probe(first, "livenessProbe") and not world.probe(first, "readinessProbe")
        for pod in (second, third):
            world.start(pod)
        for pod in world.containers:
            world.until(pod, "readinessProbe")
        assert (
            job.communicate(timeout=90)[0] == b"create bucket photos\nset quota of bucket photos\n"
        )
        assert world.hook(third).wait(90) == 0
        assert world.processes.pop(third).wait(30) == 0
        assert world.probe(first, "readinessProbe") and world.probe(second, "readinessProbe")

        # Another StatefulSet may stop a second pod at the same time.
        hook = world.hook(second)
        assert hook.stdout is not None
        assert any("cannot be stopped safely" in line for line in hook.stdout)
        assert world.processes[second].poll() is None
        world.start(third)
        assert hook.wait(110) == 0
        assert world.processes.pop(second).wait(30) == 0
        assert world.probe(third, "readinessProbe")
    finally:
        world.kill()
