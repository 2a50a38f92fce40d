"""The manual's application chart, which bundles Holdfast's and a chart for MinIO, with running pods."""

from __future__ import annotations

import base64
import json
import shlex
import textwrap

import yaml

from tests.interop.helm_release import Release
from tests.servers.kubelet import Kubelet
from tests.servers.process import aws_client, find_program, request, until
from tests.unit.project.documents import ROOT, parse_blocks, read_document

_BLOCKS = parse_blocks(read_document("docs/deploy/bundled-chart.md"))
DEPENDENCY, VALUES, ENV, TAKEOVER_VALUES = (b.text for b in _BLOCKS if b.language == "yaml")
INSTALL, KEEP, STOP_MINIO = (b.text for b in _BLOCKS if b.language == "sh")
MINIO_ROOT = ("minio-root", "minio-root-secret")

_RESTRICTED = """
securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
containers:
  - securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
"""
# Like an application, it needs its bucket and key before Helm may regard the release as ready.
_UPLOAD = """
import boto3, time
s3 = boto3.client("s3", region_name="eu-north-1")
for _ in range(600):
    try:
        s3.put_object(Bucket="invoices", Key="first", Body=b"from the application")
        break
    except Exception as error:
        print(error)
        time.sleep(0.2)
else:
    raise SystemExit(1)
"""
_APPLICATION = f"""
{{{{- if .Values.application }}}}
apiVersion: batch/v1
kind: Job
metadata: {{name: application}}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
{textwrap.indent(_RESTRICTED, " " * 6)}
          name: application
          image: shop
          command: {json.dumps(["python", "-c", _UPLOAD])}
{textwrap.indent(ENV, " " * 10)}
{{{{- end }}}}
"""
_MINIO = f"""
apiVersion: v1
kind: Secret
metadata: {{name: shop-minio}}
stringData: {{rootUser: {MINIO_ROOT[0]}, rootPassword: {MINIO_ROOT[1]}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: shop-minio, annotations: {{{{ toJson (.Values.annotations | default dict) }}}}}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}
---
apiVersion: v1
kind: Service
metadata: {{name: shop-minio}}
spec:
  selector: {{app.kubernetes.io/name: minio, release: shop}}
  ports: [{{name: http, port: 9000}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: shop-minio}}
spec:
  replicas: 1
  selector: {{matchLabels: {{app.kubernetes.io/name: minio}}}}
  template:
    metadata: {{labels: {{app.kubernetes.io/name: minio, release: shop}}}}
    spec:
      volumes: [{{name: export, persistentVolumeClaim: {{claimName: shop-minio}}}}]
{textwrap.indent(_RESTRICTED, " " * 6)}
          name: minio
          image: minio
          command: [minio, server, /export]
          ports: [{{containerPort: 9000}}]
          readinessProbe: {{httpGet: {{path: /minio/health/cluster, port: 9000}}}}
          volumeMounts: [{{name: export, mountPath: /export, subPath: {{{{ .Values.subPath | default "" | quote }}}}}}]
          env:
            - {{name: MINIO_ROOT_USER, valueFrom: {{secretKeyRef: {{name: shop-minio, key: rootUser}}}}}}
            - {{name: MINIO_ROOT_PASSWORD, valueFrom: {{secretKeyRef: {{name: shop-minio, key: rootPassword}}}}}}
            - {{name: MINIO_UPDATE, value: "off"}}
            - {{name: MINIO_CALLHOME_ENABLE, value: "off"}}
            - {{name: MINIO_BROWSER, value: "off"}}
"""


class Shop(Release):
    """The release `shop`. Its user has rights in its namespace only."""

    def __init__(self, kube, folder):
        super().__init__(kube, "shop")
        self.folder, self.chart = folder, folder / "shop"
        self.kubelet = Kubelet(kube, self.namespace)
        self.config = folder / "kubeconfig"
        self.administrator()
        config = json.loads(kube.config.read_text())
        config["contexts"][0]["context"]["namespace"] = self.namespace
        config["users"][0]["user"]["as"] = "owner"
        self.config.touch(0o600)
        self.config.write_text(json.dumps(config))

    def write_chart(self, values, *dependencies):
        header = {"apiVersion": "v2", "version": "1.0.0"}
        chart = header | {"name": "shop"} | yaml.safe_load(DEPENDENCY)
        chart["dependencies"] += [chart["dependencies"][0] | each for each in dependencies]
        minio = {"name": "minio", "version": "*", "repository": "file://../minio"}
        chart["dependencies"].append(minio | {"condition": "minio.enabled"})
        for name, text in {
            "shop/Chart.yaml": json.dumps(chart),
            "shop/values.yaml": json.dumps({"minio": {"enabled": False}} | values),
            "shop/templates/application.yaml": _APPLICATION,
            "minio/Chart.yaml": json.dumps(header | {"name": "minio"}),
            "minio/templates/minio.yaml": _MINIO,
        }.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)
        (self.folder / "holdfast").symlink_to(ROOT)
        self.shell("helm dependency update shop")

    def shell(self, script, *, stdin="", code=0):
        """Runs commands as the manual prints them, and returns their output."""
        servers = self.kube.servers
        path = f"{find_program('helm').parent}:{servers.env['PATH']}"
        command = ["sh", "-ec", f"cd {shlex.quote(str(self.folder))}\n{script}"]
        try:
            done = servers.run(command, stdin=stdin, code=code, KUBECONFIG=self.config, PATH=path)
        except Exception as error:
            raise AssertionError(f"{error}\n{self.kubelet.describe()}") from None
        return done.stdout + done.stderr

    def upgrade(self, values, *, waits=True, code=0):
        wait = "--wait --wait-for-jobs --timeout 100s" if waits else ""
        command = f"helm upgrade --install shop ./shop --values - {wait}"
        return self.shell(command, stdin=json.dumps(values), code=code)

    def read_secret(self, name, *keys):
        data = self.get("secrets")[name]["data"]
        return tuple(base64.b64decode(data[key]).decode() for key in keys)

    def client(self, service="shop-holdfast", keys=None, scheme="http", **options):
        """Returns an S3 client of the pod behind the Service, as root by default."""
        url, ca = (
            f"{scheme}://127.0.0.1:{self.kubelet.find_port(service)}",
            self.kube.servers.tls.ca,
        )
        until(service, lambda: request("GET", f"{url}/minio/health/ready", ca=ca).status == 200)
        keys = keys or self.read_secret(f"{service}-secrets", "root-user", "root-password")
        return aws_client("s3", url, keys, ca=ca, **options)

    def list_selected_pods(self, service):
        selector = self.get("services")[service]["spec"]["selector"].items()
        pods = self.get("pods")
        return [name for name, pod in pods.items() if selector <= pod["metadata"]["labels"].items()]
