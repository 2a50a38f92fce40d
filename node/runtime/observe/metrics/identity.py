"""Metrics of identity and configuration reads, and of Vault."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.runtime.observe.cascading_failures import FailureEvent
from node.runtime.observe.metric_types import CounterFamily, GaugeFamily, HistogramFamily
from node.runtime.observe.metrics.failures import CascadeMetrics

_READ_BOUNDS_S = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 3.0, 5.0, 7.5, 10.0, 15.0)  # fmt: skip
_OPERATIONS = ("iam", "config")


class IdentityMetrics:
    """Records the latency of IAM and bucket configuration reads, and how current the loaded identities are."""

    def __init__(self, r: CollectorRegistry, cascades: CascadeMetrics) -> None:
        self._cascades = cascades
        self.reads = HistogramFamily(
            r, "rustfs_config_read_duration_seconds",
            "Duration of identity (iam) and configuration (config) reads, including retries.", _READ_BOUNDS_S,
            ["operation"], known=_OPERATIONS,
        )  # fmt: skip
        self._timeouts = CounterFamily(
            r, "rustfs_config_read_timeouts", "Identity and configuration reads that timed out after 10 s.",
            ["operation"], known=_OPERATIONS,
        )  # fmt: skip
        self._version = GaugeFamily(
            r, "holdfast_identity_version", "Version of the identities in use."
        )
        self._unreadable = GaugeFamily(
            r, "holdfast_identity_unreadable", "1 while the stored identities cannot be read."
        )
        self._lag = GaugeFamily(
            r, "holdfast_identity_lag_seconds", "How long a newer version has been known but not loaded.",
        )  # fmt: skip

    def record_config_read(self, operation: str, seconds: float) -> None:
        """Records the duration of a read, including one that timed out."""
        self.reads.cell(operation).observe(seconds)

    def count_config_timeout(self, operation: str) -> None:
        self._timeouts.cell(operation).value += 1.0
        self._cascades.record_event(FailureEvent.IDENTITY_TIMEOUT)

    def set_identity_version(self, v: int) -> None:
        self._version.cell().value = float(v)

    def set_unreadable(self, is_unreadable: bool) -> None:
        self._unreadable.cell().value = float(is_unreadable)

    def set_identity_lag(self, s: float) -> None:
        self._lag.cell().value = s


class VaultMetrics:
    """Records the availability of HashiCorp Vault, the expiry of its token, and failed key requests."""

    def __init__(self, r: CollectorRegistry) -> None:
        self._unavailable = GaugeFamily(
            r, "holdfast_vault_unavailable", "1 while Vault is sealed or unreachable, or rejects this node's token.",
        )  # fmt: skip
        self._expiring = GaugeFamily(
            r, "holdfast_vault_token_expiring", "1 while this node's Vault token expires soon and cannot be renewed.",
        )  # fmt: skip
        self._expiry = GaugeFamily(
            r, "holdfast_vault_token_expiry_timestamp_seconds",
            "When this node's Vault token expires unless it is renewed; 0 if never or unknown.",
        )  # fmt: skip
        self._failures = CounterFamily(
            r, "holdfast_vault_failures",
            "Failed key requests: Vault was unavailable, it denied the key, or the key version is withdrawn.",
            ["reason"], known=("unavailable", "denied", "withdrawn"),
        )  # fmt: skip

    def set_vault_state(self, *, unavailable: bool, expiring: bool, expiry_s: float) -> None:
        self._unavailable.cell().value = float(unavailable)
        self._expiring.cell().value = float(expiring)
        self._expiry.cell().value = expiry_s

    def count_vault_failure(self, reason: str) -> None:
        self._failures.cell(reason).value += 1.0
