"""The Helm chart against a real API server: every change of a release works, or is refused with the remedy."""

from __future__ import annotations

import base64
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from tests.cluster import release as released
from tests.compat.chart import CHART, LOCAL, SITES, TOPOLOGIES, is_custom
from tests.interop.helm_release import DENIED, Release
from tests.runner.passed_inputs import is_unchanged
from tests.servers.kubernetes import Kubernetes
from tests.servers.process import until

pytestmark = [pytest.mark.timeout(400)]
# No node runs here, so only a change to the chart, the servers or these tests can affect the results.
if is_unchanged(Path(__file__).with_name("helm_passed.sha256"), CHART):
    pytestmark.append(pytest.mark.full)


def pool(name, **more):
    return {"name": name, "nodes": 4, "drives": 1, "size": "1Gi", **more}


ONE, TWO = {"pools": [pool("pool0")]}, {"pools": [pool("pool0"), pool("pool1")]}


@pytest.fixture(scope="module")
def kube(servers):
    return Kubernetes(servers)


@pytest.fixture
def release(kube):
    return Release(kube)


@pytest.fixture(scope="module")
def released_chart(tmp_path_factory):
    """The last chart without these checks. It gets the current version, because a new one restarts the pods."""
    folder = released.unpack_release("ebd8a24") / "deploy/helm/holdfast"
    chart = shutil.copytree(folder, tmp_path_factory.mktemp("released") / "holdfast")
    (chart / "Chart.yaml").write_text((CHART / "Chart.yaml").read_text())
    return chart


def test_api_server_accepts_every_topology(release):
    for values in TOPOLOGIES.values():
        documents = [each for each in release.render(values) if not is_custom(each)]
        done = release.apply(documents, "--dry-run=server", "--validate=strict")
        assert "Warning" not in done.stderr


# ---- pools ---------------------------------------------------------------------------------------------
def test_an_upgrade_cannot_remove_or_reshape_a_pool(release):
    first, sites = pool("pool0"), SITES["sites"]
    release.helm("install", {"pools": [first, SITES]})
    before = release.sets()
    for values, output in (
        ({"pools": [pool("pool0", nodes=2), SITES]}, "of pool pool0 cannot change"),
        ({"pools": [pool("pool0", nodes=6), SITES]}, "of pool pool0 cannot change"),
        ({"pools": [pool("pool0", drives=2), SITES]}, "of pool pool0 cannot change"),
        ({"pools": [first, {**SITES, "sites": sites[:2]}]}, "of pool more cannot change"),
        ({"pools": [first, SITES], "clusterDomain": "other"}, "cannot change"),
        ({"pools": [first]}, "add more to `removedPools`"),
        ({"pools": [first], "removedPools": ["mo", "more-bonn"]}, "add more to `removedPools`"),
        ({"pools": [pool("renamed"), SITES]}, "add pool0 to `removedPools`"),
    ):
        assert output in release.helm("upgrade", values, code=1).stderr
    assert release.sets() == before

    release.wait_for_policy()
    release.helm("upgrade", {"pools": [first], "removedPools": ["more"]})
    assert list(release.sets()) == ["holdfast-pool0"]


def test_a_rollback_cannot_remove_an_added_pool(release):
    release.helm("install", ONE)
    release.wait_for_policy()
    release.helm("upgrade", TWO)
    before, secret = release.sets(), release.secret()
    for _ in range(2):
        assert DENIED in release.rollback(1, code=1).stderr
        assert release.sets() == before

    # The release is still usable, and a rollback that keeps the pools works.
    release.rollback(2)
    release.helm("upgrade", {**TWO, "image": {"tag": "next"}})
    assert release.sets() != before
    release.rollback()
    assert release.sets() == before and release.secret()["data"] == secret["data"]

    release.kube.helm("uninstall", release.name, "-n", release.namespace)
    assert not release.sets() and release.secret()["immutable"]
    assert f"holdfast.{release.namespace}" not in release.get("validatingadmissionpolicies")


def test_one_node_is_added_without_touching_other_pods_and_removed_only_on_purpose(release):
    def grow(count, *removed):
        names = [f"holdfast-pool0-added-{number}" for number in removed]
        return {"pools": [pool("pool0", addedNodes=count)], "removedNodes": names}

    def list_pods(count):
        return {each["metadata"]["uid"] for each in release.pods(count).values()}

    release.helm("install", ONE)
    before, pods = release.sets(), list_pods(4)
    for count in (1, 2):
        release.helm("upgrade", grow(count))
        assert pods < (pods := list_pods(4 + count))
    grown = release.sets()
    assert grown["holdfast-pool0"] == before["holdfast-pool0"]

    dry_run = (
        "annotate",
        "statefulset/holdfast-pool0",
        "holdfast/added-nodes-",
        "--dry-run=server",
    )
    until("the policy", lambda: release.kubectl(*dry_run, code=None).returncode)
    assert "added-0 to `removedNodes`" in release.helm("upgrade", grow(0, 1), code=1).stderr
    for revision in (2, 1, 1):
        assert "would delete an added node" in release.rollback(revision, code=1).stderr
        assert release.sets() == grown
    release.rollback(3)
    release.helm("upgrade", grow(1, 1))
    assert list_pods(5) < pods
    release.helm("upgrade", grow(0, 0))
    assert release.sets() == before


def test_a_drained_pool_is_removed_and_a_rollback_cannot_swap_it_back_in(release):
    release.helm("install", ONE)
    release.wait_for_policy()
    release.helm("upgrade", TWO)
    release.pods(8)
    release.helm("upgrade", {"pools": [pool("pool1")], "removedPools": ["pool0"]})
    before = release.sets()
    assert list(before) == ["holdfast-pool1"]
    release.pods(4)
    assert len(release.get("persistentvolumeclaims")) == 8, "the volumes must stay"

    (first,) = (each for each in release.render(ONE) if each["kind"] == "StatefulSet")
    dry_run = ([first], "--dry-run=server")
    until("the updated policy", lambda: DENIED in release.apply(*dry_run, code=None).stderr)
    assert DENIED in release.rollback(1, code=1).stderr
    assert release.sets() == before


def test_a_refused_rollback_keeps_the_added_nodes_in_the_certificate(release):
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    definition = {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "certificates.cert-manager.io"},
        "spec": {
            "group": "cert-manager.io",
            "scope": "Namespaced",
            "names": {"kind": "Certificate", "plural": "certificates"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }
    release.apply([definition])
    release.kubectl("wait", "--for=condition=Established", "crd/certificates.cert-manager.io")

    def names():
        return " ".join(release.get("certificates")["holdfast"]["spec"]["dnsNames"])

    tls = {"tls": {"issuer": {"kind": "Issuer", "name": "ca"}}}
    release.helm("install", ONE | tls, "--set=tls.names={s3.example.com}")
    release.wait_for_policy()
    release.helm("upgrade", TWO | tls)
    release.rollback(code=1)
    assert "holdfast-pool1-3." in names() and "example.com" not in names()
    release.rollback(2)
    release.helm("upgrade", ONE | tls | {"removedPools": ["pool1"]})
    assert "pool1" not in names()


def test_wrong_topology_is_corrected_as_documented(release):
    release.helm("install", {"pools": [pool("pool0", nodes=2)]})
    release.wait_for_policy()
    release.kubectl("delete", "validatingadmissionpolicybinding", f"holdfast.{release.namespace}")
    release.kubectl("delete", "statefulset", "holdfast-pool0", "--cascade=orphan")
    until("the upgrade", lambda: release.helm("upgrade", ONE, code=None).returncode == 0)
    release.pods(4)
    release.wait_for_policy()


# ---- releases of the previous chart, and users without cluster-wide rights ---------------------------------
def test_a_release_of_the_previous_chart_upgrades_and_is_then_protected(release, released_chart):
    owner = release.administrator()
    release.helm("install", ONE, *owner, chart=released_chart)
    before, secret = release.sets(), release.secret()["data"]
    release.helm("upgrade", {}, "--reuse-values", *owner)
    assert release.sets() == before, "the pods must not restart"
    refused = release.helm("upgrade", {"pools": [pool("pool0", nodes=2)]}, *owner, code=1)
    assert "cannot change" in refused.stderr

    release.helm("upgrade", TWO)
    release.wait_for_policy()
    before = release.sets()
    assert DENIED in release.rollback(1, code=1).stderr
    assert release.sets() == before
    release.rollback(3)
    assert release.sets() == before and release.secret()["data"] == secret


def test_a_namespace_administrator_installs_without_the_policy(release):
    owner = release.administrator()
    assert "validatingadmissionpolic" in release.helm("install", ONE, *owner, code=1).stderr
    assert not release.sets()
    release.helm("install", ONE | {"admissionPolicy": False}, *owner)
    release.helm("upgrade", TWO | {"admissionPolicy": False}, *owner)
    release.pods(8)


# ---- Argo CD renders with `helm template`, and applies the result --------------------------------------------
def run_job(release, job, folder: Path):
    """Runs the Job's container as a process, with what the kubelet would give it."""
    spec = job["spec"]["template"]["spec"]
    (container,) = spec["containers"]
    token = release.kubectl("create", "token", spec["serviceAccountName"]).stdout
    (folder / "token").write_text(token)
    shutil.copy(release.kube.servers.tls.ca, folder / "ca.crt")
    paths = {"python": sys.executable, "/var/run/secrets/kubernetes.io/serviceaccount": folder}
    release.kube.servers.run(
        [paths.get(word, word) for word in container["command"] + container["args"]],
        KUBERNETES_SERVICE_HOST="127.0.0.1",
        KUBERNETES_SERVICE_PORT=release.kube.port,
    )


@pytest.mark.parametrize(
    "options",
    [(), pytest.param(("--server-side",), marks=pytest.mark.full)],
    ids=["client-side", "server-side"],
)
def test_rendering_and_applying_again_keeps_the_secret(release, options, tmp_path):
    release.apply(release.render(ONE), *options)
    release.pods(4 + 1)
    (job,) = release.get("jobs").values()
    run_job(release, job, tmp_path)
    secret = release.secret()
    assert secret["immutable"]
    assert secret["data"].keys() == {"root-user", "root-password", "cluster-secret"}
    assert len(base64.b64decode(secret["data"]["cluster-secret"])) == 40

    for values in (ONE, TWO | {"image": {"tag": "next"}}):
        release.apply(release.render(values), *options)
    for job in release.get("jobs").values():
        run_job(release, job, tmp_path)
    assert release.secret()["data"] == secret["data"]

    release.wait_for_policy()
    before = release.sets()
    for values in (ONE, {"pools": [pool("pool0", nodes=2), pool("pool1")]}):
        assert DENIED in release.apply(release.render(values), *options, code=1).stderr
    assert release.sets() == before
    release.apply(release.render(ONE | {"removedPools": ["pool1"]}), *options)


def test_a_secret_that_the_previous_chart_rendered_is_kept(release, released_chart):
    release.apply(release.render(ONE, released_chart))
    secret = release.secret()["data"]
    assert "immutable" in release.apply(release.render(ONE), code=1).stderr
    release.apply(release.render(ONE | {"secrets": {"existing": "holdfast-secrets"}}))
    assert release.secret()["data"] == secret


# ---- names, volumes and users ----------------------------------------------------------------------------
def test_the_longest_names_get_pods_and_longer_ones_are_refused(kube):
    release = Release(kube, "production-backups-eu")

    def values(site):
        sites = [{"name": f"{site}{letter}", "nodes": 1} for letter in "ab"]
        return {"pools": [{"name": "capacity-hdd", "drives": 1, "size": "1Gi", "sites": sites}]}

    assert "shorten the name" in release.helm("install", values("eu-west1"), code=1).stderr
    release.helm("install", values("eu-west"))
    assert {len(name) for name in release.sets()} == {52}
    release.pods(2)
    assert "starts with a letter" in Release(kube, "1st").helm("install", ONE, code=1).stderr


def test_a_changed_size_is_refused_with_a_remedy_that_keeps_the_pods(release):
    def values(**changed):
        return {"pools": [pool("pool0", **changed)]}

    release.helm("install", values(size="1.5Ti"))
    for same in ("1.5Ti", "1536Gi"):
        release.helm("upgrade", values(size=same))
    pods = {each["metadata"]["uid"] for each in release.pods(4).values()}
    other_class = values(size="1.5Ti", storageClass="fast")
    assert "add a new pool" in release.helm("upgrade", other_class, code=1).stderr

    refusal = release.helm("upgrade", values(size="2Ti"), code=1).stderr
    release.kube.kubectl(*shlex.split(re.search(r"`kubectl (.*?)`", refusal)[1]))
    release.helm("upgrade", values(size="2Ti"))
    (claim,) = release.sets()["holdfast-pool0"][1]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] == "2Ti"
    assert {each["metadata"]["uid"] for each in release.get("pods").values()} == pods


def test_a_local_volume_moves_only_after_it_was_deleted(release):
    release.helm("install", {"pools": [LOCAL]})
    release.helm("upgrade", {"pools": [LOCAL]})
    release.pods(3)
    moved = {"pools": [{**LOCAL, "hosts": ["m1", "m2", "m9"]}]}
    assert "is /mnt/a on m3" in release.helm("upgrade", moved, code=1).stderr

    claims = [f"pvc/disk{number}-holdfast-local-2" for number in (1, 2)]
    volumes = [f"{release.namespace}-holdfast-local-2-disk{number}" for number in (1, 2)]
    # The StatefulSet recreates the pod and its claims, and kubectl may wait for the new ones to disappear.
    doomed = [*claims, "pod/holdfast-local-2", *(f"pv/{each}" for each in volumes)]
    release.kubectl("delete", "--wait=false", *doomed)
    until(
        "the deletion of the volumes",
        lambda: not set(volumes) & set(release.get("persistentvolumes")),
    )
    release.helm("upgrade", moved)
    assert "m9" in str(release.get("persistentvolumes")[volumes[0]]["spec"]["nodeAffinity"])


def test_pods_get_extra_volumes_and_leave_the_user_id_to_openshift(release):
    release.kubectl("create", "serviceaccount", "storage")
    values = ONE | {
        "serviceAccountName": "storage",
        "podSecurityContext": {"runAsUser": None, "runAsGroup": None, "fsGroup": None},
        "extraVolumes": [{"name": "vault", "secret": {"secretName": "vault-token"}}],
        "extraVolumeMounts": [{"name": "vault", "mountPath": "/etc/vault", "readOnly": True}],
    }
    release.helm("install", values)
    spec = release.pods(4)["holdfast-pool0-0"]["spec"]
    assert spec["serviceAccountName"] == "storage"
    assert spec["securityContext"] == {
        "runAsNonRoot": True,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    assert "vault" in [each["name"] for each in spec["volumes"]]
    assert values["extraVolumeMounts"][0] in spec["containers"][0]["volumeMounts"]

    before = release.sets()
    release.helm("upgrade", {}, "--reuse-values")
    assert release.sets() == before
