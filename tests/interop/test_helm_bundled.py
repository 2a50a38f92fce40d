"""The chart inside an application's chart, with real Helm, Kubernetes, MinIO and Traefik, and pods that run."""

from __future__ import annotations

import json
import os
import re
from urllib.parse import urlsplit

import pytest
import yaml
from botocore.exceptions import ClientError

from tests.interop import parent_chart as manual
from tests.interop.parent_chart import MINIO_ROOT, Shop
from tests.servers.kubernetes import Kubernetes
from tests.servers.minio import mc
from tests.servers.process import aws_client, request, stop, until
from tests.servers.traefik import Traefik, install_gateway_api

pytestmark = pytest.mark.timeout(600)

SINGLE = {"enabled": True, "single": {"enabled": True}}


@pytest.fixture(scope="module")
def kube(servers):
    return Kubernetes(servers)


@pytest.fixture
def shop(kube, tmp_path):
    shop = Shop(kube, tmp_path)
    with shop.kubelet:
        yield shop


def read(s3, bucket, key):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def list_buckets(s3):
    return [each["Name"] for each in s3.list_buckets()["Buckets"]]


def run_remedy(shop, refusal):
    shop.shell(re.search(r"`(kubectl .*?)`", refusal)[1])


def create_tls_secret(shop):
    tls = shop.kube.servers.tls
    files = (f"tls.crt={tls.crt}", f"tls.key={tls.key}", f"ca.crt={tls.ca}")
    shop.kubectl("create", "secret", "generic", "tls", *(f"--from-file={each}" for each in files))


def test_the_manuals_application_gets_its_bucket_and_key(shop):
    values = yaml.safe_load(manual.VALUES)
    shop.write_chart(values | {"application": True})
    shop.shell(manual.INSTALL)
    root = shop.client()
    assert read(root, "invoices", "first") == b"from the application"
    assert root.get_bucket_versioning(Bucket="invoices")["Status"] == "Enabled"
    assert "invoices" in shop.kubelet.exec("shop-holdfast-0", "holdfast", "bucket", "list")
    assert shop.list_selected_pods("shop-holdfast") == ["shop-holdfast-0"]
    (secret,) = shop.read_secret("shop-s3", "secret-key")
    old_key = shop.client(keys=("shop-key-1", secret))
    with pytest.raises(ClientError, match="AccessDenied"):
        old_key.create_bucket(Bucket="another")

    # The key is rotated as documented. Whole numbers stay whole, and the store does not restart.
    pod, declare = shop.get("pods")["shop-holdfast-0"], values["holdfast"]["declare"]
    declare["users"]["shop"]["keys"][0]["enabled"] = False
    declare["users"]["shop"]["keys"].append({"id": "shop-key-2", "secret": '$(A)"{{b}}\\'})
    rule = {"ID": "ä", "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 30}}
    declare["buckets"]["invoices"] |= {"max_objects": 5_000_000, "lifecycle": {"Rule": [rule]}}
    shop.upgrade(values)
    assert root.get_bucket_lifecycle_configuration(Bucket="invoices")["Rules"] == [rule]
    new_key = shop.client(keys=("shop-key-2", '$(A)"{{b}}\\'))
    assert read(new_key, "invoices", "first")
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        read(old_key, "invoices", "first")
    assert shop.get("pods")["shop-holdfast-0"]["metadata"]["uid"] == pod["metadata"]["uid"]

    # Neither the old values nor the loss of its Secret brings a revoked key back or blocks the Job.
    shop.shell("helm rollback shop 1 --wait --wait-for-jobs; kubectl delete secret shop-s3")
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        read(old_key, "invoices", "first")
    shop.upgrade(values | {"application": False})

    # The claim alone keeps the users and the data, even if the generated Secret is lost.
    shop.shell("helm uninstall shop; kubectl delete secret shop-holdfast-secrets")
    shop.kubelet.wait_until_gone("shop-holdfast")
    shop.upgrade({"application": False, "holdfast": {"declare": None}})
    assert read(new_key, "invoices", "first") == b"from the application"


def test_an_upgrade_cannot_silently_replace_the_store(shop):
    shop.write_chart({"holdfast": {"enabled": True, "admissionPolicy": False}})
    first = SINGLE | {"declare": {"buckets": {"kept": {}}}}
    shop.upgrade({"holdfast": first})
    shop.client().put_object(Bucket="kept", Key="a", Body=b"a")
    before = shop.sets()
    moved = first | {"single": {"enabled": True, "subPath": "other"}}
    for values in (
        {"enabled": True},
        first | {"fullnameOverride": "s3"},
        first | {"single": {"enabled": True, "existingClaim": "other"}},
        moved,
    ):
        refusal = shop.upgrade({"holdfast": values}, code=1)
        assert "uses the claim shop-holdfast-data, and these" in refusal
    assert shop.sets() == before

    # On purpose, the new store gets the declared bucket too, and the old one is still there.
    for values, count in ((moved, 0), (first, 1)):
        run_remedy(shop, shop.upgrade({"holdfast": values}, code=1))
        shop.kubelet.wait_until_gone("shop-holdfast-0")
        shop.upgrade({"holdfast": values})
        assert shop.client().list_objects_v2(Bucket="kept")["KeyCount"] == count


def test_pools_cannot_become_a_single_pod(kube, tmp_path):
    shop = Shop(kube, tmp_path)
    with shop.kubelet:
        pass  # these pods stay pending
    shop.write_chart({"holdfast": {"admissionPolicy": False}})
    shop.upgrade({}, waits=False)
    assert "has the pool shop-holdfast-pool0" in shop.upgrade({"holdfast": SINGLE}, code=1)


@pytest.mark.full
def test_a_failed_job_says_why_and_is_repaired_as_documented(shop):
    shop.write_chart({"holdfast": SINGLE})
    values = {"holdfast": {"declare": {"buckets": {"photos": {"qouta": "1GiB"}}}}}
    shop.upgrade(values, code=1)
    (log,) = shop.kubelet.logs.values()
    assert "did you mean quota?" in log

    values["holdfast"]["declare"]["buckets"]["photos"] = {"quota": "1GiB"}
    shop.upgrade(values)
    shop.client().delete_bucket(Bucket="photos")
    shop.upgrade(values)
    assert list_buckets(shop.client()) == ["photos"]

    # An existing key keeps its secret, which must not pass for a success.
    key = {"id": "app", "secret": "first-secret"}
    values["holdfast"]["declare"]["users"] = {"app": {"policies": ["readwrite"], "keys": [key]}}
    shop.upgrade(values)
    key["secret"] = "second-secret"
    shop.upgrade(values, code=1)
    remedy = re.search(r"`(holdfast key delete .*?)`", "".join(shop.kubelet.logs.values()))[1]
    shop.kubelet.exec("shop-holdfast-0", *remedy.split())
    shop.upgrade(values)
    assert list_buckets(shop.client(keys=("app", "second-secret"))) == ["photos"]


@pytest.mark.full
def test_values_withdraw_what_the_parent_declares(shop):
    grant = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    public = {"Statement": [grant | {"Resource": "arn:aws:s3:::site/*"}]}
    shop.write_chart({"holdfast": SINGLE | {"declare": {"buckets": {"site": {"policy": public}}}}})
    shop.upgrade({})
    url = f"{shop.client().meta.endpoint_url}/site/page"
    shop.client().put_object(Bucket="site", Key="page", Body=b"a")
    assert request("GET", url).status == 200
    shop.kubelet.exec("shop-holdfast-0", "holdfast", "bucket", "private", "site")
    shop.upgrade({"holdfast": {"declare": {"buckets": {"site": {"policy": None}, "x": None}}}})
    assert request("GET", url).status == 403


@pytest.mark.full
def test_the_manuals_application_renders_without_the_store(shop):
    shop.write_chart({"application": True, "holdfast": {"enabled": False}})
    assert "holdfast" not in shop.shell("helm template shop ./shop")


@pytest.mark.full
def test_two_stores_with_tls_regions_and_default_buckets(shop):
    create_tls_secret(shop)
    first = SINGLE | {
        "tls": {"existing": "tls"},
        "settings": {"region": "eu-west-1", "default_buckets": ["invoices", "images"]},
        "declare": {"buckets": {"first": {"quota": "1GiB"}}},
    }
    variables = {"MINIO_REGION_NAME": "eu-south-1", "MINIO_DEFAULT_BUCKETS": "other"}
    second = SINGLE | {
        "extraEnv": [{"name": name, "value": value} for name, value in variables.items()],
        "declare": {"buckets": {"second": {"quota": "1GiB"}}},
    }
    alias = {"alias": "archive", "condition": "archive.enabled"}
    shop.write_chart({"holdfast": first, "archive": second}, alias)
    shop.upgrade({})
    s3 = shop.client(scheme="https", region="eu-west-1")
    assert list_buckets(s3) == ["first", "images", "invoices"]
    assert list_buckets(shop.client("shop-archive", region="eu-south-1")) == ["other", "second"]
    for service in ("shop-holdfast", "shop-archive"):
        assert shop.list_selected_pods(service) == [f"{service}-0"]
    assert "first" in shop.kubelet.exec("shop-holdfast-0", "holdfast", "bucket", "list")


# ---- MinIO's volume ------------------------------------------------------------------------------------
def fill_minio(shop, values):
    """Returns the objects, which a user of MinIO may read."""
    shop.write_chart({"holdfast": {"enabled": False}})
    shop.upgrade(values)
    s3, bodies = (
        shop.client("shop-minio", MINIO_ROOT),
        {"small": b"a", "large": os.urandom(3 << 20)},
    )
    s3.create_bucket(Bucket="photos")
    for key, body in bodies.items():
        s3.put_object(Bucket="photos", Key=key, Body=body)
    alias = s3.meta.endpoint_url.replace("://", "://{}:{}@".format(*MINIO_ROOT))
    for words in ("user add old reader reader-secret", "policy attach old readonly --user reader"):
        mc(shop.kube.servers, "admin", *words.split(), old=alias)
    return bodies


@pytest.mark.ci_cases("finish")
@pytest.mark.parametrize("end", ["finish", "return"])
def test_minios_volume_is_taken_over(shop, end):
    before, after = {"minio": {"enabled": True}}, yaml.safe_load(manual.TAKEOVER_VALUES)
    if end == "return":
        before["minio"]["subPath"] = after["holdfast"]["single"]["subPath"] = "minio/data"
    after["holdfast"]["declare"] = {"buckets": {"photos": {"quota": "1GiB"}, "new": {}}}
    after["holdfast"]["extraEnv"] = [{"name": "MINIO_DEFAULT_BUCKETS", "value": "photos:public"}]
    bodies = fill_minio(shop, before)
    volume = shop.kubelet.locate_claim("shop-minio") / before["minio"].get("subPath", "")
    for name in (".root_user", ".root_password"):  # as Bitnami's image leaves them
        (volume / name).write_text("bitnami")
    (volume / "lost+found").mkdir()

    def change(**single):
        single = after["holdfast"]["single"] | single
        return after | {"holdfast": after["holdfast"] | {"single": single}}

    assert "there is no claim shop-mino" in shop.upgrade(change(existingClaim="shop-mino"), code=1)
    assert "has MinIO's claim shop-minio" in shop.upgrade(change(existingClaim=""), code=1)
    refusal = shop.upgrade(after, code=1)
    assert "Helm would delete persistentvolumeclaim/shop-minio secret/shop-minio" in refusal
    shop.shell(manual.KEEP) if end == "finish" else run_remedy(shop, refusal)
    assert "uses the claim shop-minio" in shop.upgrade(after, code=1)
    shop.shell(manual.STOP_MINIO)
    shop.kubelet.wait_until_gone("shop-minio")
    shop.upgrade(change(subPath="export" if end == "finish" else ""), waits=False)
    advice = until("the pod's refusal", lambda: shop.kubelet.logs.get("shop-minio-0"))
    assert f'single.subPath to "{before["minio"].get("subPath", "")}"' in advice
    run_remedy(shop, shop.upgrade(after, code=1))
    shop.kubelet.wait_until_gone("shop-minio-0")
    shop.upgrade(after)

    assert shop.list_selected_pods("shop-minio") == ["shop-minio-0"]
    assert "deletionTimestamp" not in shop.get("persistentvolumeclaims")["shop-minio"]["metadata"]
    root = shop.client("shop-minio", MINIO_ROOT)
    assert list_buckets(root) == ["new", "photos"]
    assert request("GET", f"{root.meta.endpoint_url}/photos/small").status == 403
    migrate = ("shop-minio-0", "holdfast", "migrate")
    until("the copy", lambda: "fully copied" in shop.kubelet.exec(*migrate, "status"), step_s=1)
    if end == "finish":
        shop.kubelet.exec(*migrate, "finish", "--all")
        assert not (volume / "photos").exists()
        shop.upgrade(after | {"holdfast": after["holdfast"] | {"podAnnotations": {"a": "b"}}})
    else:
        shop.shell("kubectl scale statefulset shop-minio --replicas=0")
        shop.kubelet.wait_until_gone("shop-minio-0")
        shop.upgrade(before)
        assert not shop.sets()
    reader = shop.client("shop-minio", ("reader", "reader-secret"))
    assert {key: read(reader, "photos", key) for key in bodies} == bodies


@pytest.mark.full
def test_a_separate_store_starts_beside_minio_on_request(shop):
    bodies = fill_minio(shop, {"minio": {"enabled": True}})
    single = {"enabled": True, "ignoreMinio": True}
    shop.upgrade({"minio": {"enabled": True}, "holdfast": SINGLE | {"single": single}})
    assert list_buckets(shop.client()) == []
    assert read(shop.client("shop-minio", MINIO_ROOT), "photos", "large") == bodies["large"]


@pytest.mark.full
@pytest.mark.parametrize("is_in_manifest", [False, True])
def test_a_claim_of_another_release_survives_only_with_keep_in_its_manifest(shop, is_in_manifest):
    shop.write_chart({"holdfast": {"enabled": False}})
    keep = {"annotations": {"helm.sh/resource-policy": "keep"} if is_in_manifest else {}}
    shop.shell("helm install old ./minio --values -", stdin=json.dumps(keep))
    shop.shell(f"{manual.KEEP}\nhelm uninstall old")
    shop.kubelet.wait_until_gone("shop-minio")
    claim = shop.get("persistentvolumeclaims").get("shop-minio")
    assert bool(claim and "deletionTimestamp" not in claim["metadata"]) is is_in_manifest


# ---- Ingress and HTTPRoute -----------------------------------------------------------------------------
def publish_endpoints(shop):
    """Kubernetes refuses a loopback address as an endpoint, but accepts it as a name."""
    port = shop.kubelet.find_port("shop-holdfast")
    metadata = {"name": "local", "labels": {"kubernetes.io/service-name": "shop-holdfast"}}
    endpoints = {
        "addressType": "FQDN",
        "endpoints": [{"addresses": ["127.0.0.1"], "conditions": {"ready": True}}],
        "ports": [{"name": "s3", "port": port}, {"name": "console", "port": port + 1}],
    }
    kind = {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice"}
    shop.apply([kind | {"metadata": metadata} | endpoints])


def create_gateway(shop, port):
    version = {"apiVersion": "gateway.networking.k8s.io/v1"}
    tls = {"certificateRefs": [{"name": "tls"}]}
    listeners = [{"name": "https", "protocol": "HTTPS", "port": port, "tls": tls}]
    specs = {
        "GatewayClass": {"controllerName": "traefik.io/gateway-controller"},
        "Gateway": {"gatewayClassName": "public", "listeners": listeners},
    }
    shop.apply(
        [version | {"kind": k, "metadata": {"name": "public"}, "spec": v} for k, v in specs.items()]
    )
    # Kubernetes' role for the administrator of a namespace does not include routes.
    shop.kubectl("create", "role", "routes", "--verb=*", "--resource=httproutes")
    shop.kubectl("create", "rolebinding", "routes", "--role=routes", "--user=owner")


@pytest.mark.ci_cases("ingress")
@pytest.mark.parametrize("kind", ["ingress", "httpRoute"])
def test_s3_and_the_console_work_through_traefik(shop, kind):
    kube, console = shop.kube, "console.example.com"
    if kind == "httpRoute":
        install_gateway_api(kube)
    traefik = Traefik(kube, shop.namespace, uses_gateway=kind == "httpRoute")
    create_tls_secret(shop)
    route = {"enabled": True, "host": "localhost", "consoleHost": console}
    if kind == "httpRoute":
        create_gateway(shop, traefik.port)
    route |= {"tlsSecret": "tls"} if kind == "ingress" else {"parentRefs": [{"name": "public"}]}
    settings = {"default_buckets": "photos", "trusted_proxies": "127.0.0.1/32"}
    shop.write_chart({"holdfast": SINGLE | {kind: route, "settings": settings}})
    shop.upgrade({})
    publish_endpoints(shop)

    def send(method, url, body=None, **headers):
        parts = urlsplit(url)
        assert parts.scheme == "https"
        target = traefik.url + url.split(parts.netloc, 1)[1]
        return request(method, target, body, {"Host": parts.netloc} | headers, kube.servers.tls.ca)

    kube.servers.wait(
        traefik.name,
        traefik.process,
        lambda: send("GET", "https://localhost/health/ready").status == 200,
    )
    keys = shop.read_secret("shop-holdfast-secrets", "root-user", "root-password")
    s3, body = aws_client("s3", traefik.url, keys, ca=kube.servers.tls.ca), os.urandom(20 << 20)
    s3.put_object(Bucket="photos", Key="a b+c%/ä?.jpg", Body=body)
    assert read(shop.client(), "photos", "a b+c%/ä?.jpg") == body

    login = json.dumps({"access_key": keys[0], "secret_key": keys[1]})
    headers = {"Content-Type": "application/json", "Origin": f"https://{console}"}
    session = send("POST", f"https://{console}/api/login", login, **headers)
    assert session.status == 200 and "Secure" in session.headers["Set-Cookie"], session.body
    headers["Cookie"] = session.headers["Set-Cookie"].partition(";")[0]
    headers["X-CSRF-Token"] = json.loads(session.body)["csrf"]
    wanted = json.dumps({"key": "uploaded", "method": "PUT"})
    link = send("POST", f"https://{console}/api/buckets/photos/links", wanted, **headers)
    upload = send("PUT", json.loads(link.body)["url"], b"by the console", Origin=headers["Origin"])
    assert upload.headers["Access-Control-Allow-Origin"] == headers["Origin"]
    assert read(s3, "photos", "uploaded") == b"by the console"

    for path in ("/metrics", "/%6detrics", "/minio/v2/metrics/cluster", "/minio/metrics/v3"):
        assert send("GET", f"https://localhost{path}").status == 403, path
    assert request("GET", f"{shop.client().meta.endpoint_url}/metrics").status == 200
    stop(traefik.process)
