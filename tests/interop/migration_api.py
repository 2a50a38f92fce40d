"""Operates migrations through a node's administration API, which costs far less than one process per command."""

from __future__ import annotations

from typing import Any

from node.base.config.options import Secret
from node.cli.client import AdminClient, ClientConfig
from tests.cluster.dev_cluster import wait_for_console
from tests.servers.holdfast import PASSWORD, USER, Holdfast
from tests.servers.process import until

_ROUND_S = 600.0


class MigrationApi:
    def __init__(self, node: Holdfast) -> None:
        wait_for_console(node.console)
        access = ClientConfig(
            s3=node.url,
            console=node.console,
            user=USER,
            password=Secret(PASSWORD),
            region="us-east-1",
        )
        self._client = AdminClient(access)

    def _request(self, method: str, path: str, body: object = None) -> Any:
        return self._client.request(method, f"/admin/v1{path}", body=body)

    def losses(self, target: str, bucket: str) -> list[str]:
        """Returns the names of the settings that the plan cannot carry over."""
        body = {"target": target, "bucket": bucket, "into": "planned"}
        return [
            one["name"] for one in self._request("POST", "/migrations/plan", body=body)["losses"]
        ]

    def start(self, target: str, bucket: str, into: str, accepted: tuple[str, ...] = ()) -> None:
        body = {"target": target, "bucket": bucket, "into": into, "accept_losses": accepted}
        self._request("POST", "/migrations", body=body)

    def pause(self, bucket: str) -> None:
        self._request("POST", f"/migrations/{bucket}/pause", body={"paused": True})

    def reports(self, bucket: str) -> dict[str, Any]:
        return dict(self._request("GET", f"/migrations/{bucket}")["reports"])

    def run(self, buckets: list[str], *tasks: str) -> dict[str, dict[str, Any]]:
        """Runs tasks that these buckets have not had yet, and returns the reports of each bucket."""
        for bucket in buckets:
            for task in tasks:
                self._request("POST", f"/migrations/{bucket}/tasks/{task}")
        for bucket in buckets:
            until(bucket, lambda bucket=bucket: tasks[-1] in self.reports(bucket), _ROUND_S)
        return {bucket: self.reports(bucket) for bucket in buckets}

    def finish(self, buckets: list[str]) -> None:
        """Ends the migrations. One that is not verified is ended too, because the tests check each report."""
        for bucket in buckets:
            self._request("POST", f"/migrations/{bucket}/finish", body={"force": True})
        until("the end", lambda: not self._request("GET", "/migrations")["migrations"], _ROUND_S)
