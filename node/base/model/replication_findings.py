"""The results of comparing a bucket with a replication destination (decision 0078)."""

from __future__ import annotations

import msgspec

MAX_EXAMPLES = 20


class Difference(msgspec.Struct, frozen=True):
    """A version that the destination lacks or has in another state. `kind` names its count in `Findings`."""

    kind: str
    key: str
    version_id: str
    detail: str = ""


class Findings(msgspec.Struct, omit_defaults=True):
    """The counts of one comparison with one destination. After an `error`, only `failed` is complete."""

    present: int = 0
    pending: int = 0
    missing: int = 0  # were sent, or are replicas, and are not there
    unsent: int = 0  # were written before a rule applied to them
    failed: int = 0
    different: int = 0  # in their bytes, tags or protection
    superseded: int = 0  # keys whose current version is another one there
    expired: int = 0  # noncurrent versions that the destination's lifecycle rules have removed
    excluded: int = 0  # objects that no rule sends there
    examples: list[Difference] = []
    is_bucket_absent: bool = False
    error: str = ""
    is_permanent: bool = False  # the error lasts until an operator acts, like a missing permission

    def note(self, difference: Difference) -> None:
        setattr(self, difference.kind, getattr(self, difference.kind) + 1)
        self._keep_examples([difference])

    def add(self, other: Findings) -> None:
        for name in _COUNTS:
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self._keep_examples(other.examples)
        self.is_bucket_absent |= other.is_bucket_absent
        if not self.error:
            self.error, self.is_permanent = other.error, other.is_permanent

    def _keep_examples(self, more: list[Difference]) -> None:
        """Versions that were never sent are expected, and must not displace the others."""
        examples = sorted((*self.examples, *more), key=lambda one: one.kind == "unsent")
        self.examples = examples[:MAX_EXAMPLES]


_COUNTS = [field.name for field in msgspec.structs.fields(Findings) if field.type is int]


class DestinationReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """What is known about one destination of a bucket. Times are wall-clock, and 0 means never.

    `findings` are those of the last complete comparison, which began at `verified_s`. They say nothing about a
    target that no longer leads to `server`.
    """

    server: str = ""
    findings: Findings = msgspec.field(default_factory=Findings)
    verified_s: float = 0.0
    content_verified_s: float = 0.0
    error: str = ""  # why the last comparison did not complete
    error_since_s: float = 0.0
    is_permanent: bool = False
    new_failures: int = 0  # versions that have become FAILED since the last scan began
    failure_reason: str = ""  # of the latest one

    @property
    def failed(self) -> int:
        """A lower bound between scans, because a scan may have counted the new failures too."""
        return max(self.findings.failed, self.new_failures)

    def describe_differences(self) -> str:
        """Returns what an operator has to correct, or ""."""
        found = self.findings
        counts = {
            "missing": found.missing,
            "failed": self.failed,
            "different": found.different,
            "superseded at the target": found.superseded,
        }
        return ", ".join(f"{count:,} {name}" for name, count in counts.items() if count)

    def with_scan(self, found: Findings, begun_s: float, *, content: bool) -> DestinationReport:
        """Returns the report after a scan. Only a complete comparison of the same depth replaces a count."""
        replace = msgspec.structs.replace
        if found.error:
            return replace(
                self,
                findings=replace(self.findings, failed=found.failed),
                error=found.error,
                error_since_s=self.error_since_s or begun_s,
                is_permanent=found.is_permanent,
            )
        if not content:
            kept = [one for one in self.findings.examples if one.kind == "different"]
            found = replace(found)
            found.add(Findings(different=self.findings.different, examples=kept))
        return replace(
            self,
            findings=found,
            verified_s=begun_s,
            content_verified_s=begun_s if content else self.content_verified_s,
            error="",
            error_since_s=0.0,
            is_permanent=False,
        )
