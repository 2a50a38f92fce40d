"""Translates between stored policy names and those of MinIO's clients, which expect other built-in policies.

Holdfast's `readonly` grants more than MinIO's, and MinIO lets scripts replace its built-in policies. With MinIO
compatibility, these names therefore stand for ordinary policies such as `readonly@minio`, which are stored when they
are first attached or replaced.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from iam import policies
from iam.foreign_policies import ALL_OF_MINIO, ALL_OF_S3, translate_policy
from iam.imports import SAME
from iam.model import Directory, Policy

_SUFFIX = "@minio"
_MINIO_NAMES = {ours: theirs for theirs, ours in SAME.items()}
_DIAGNOSTICS = (
    "BandwidthMonitor ConsoleLog OBDInfo Profiling Prometheus ServerInfo ServerTrace TopLocksInfo"
)


def _define_policy(name: str, *statements: Mapping[str, object]) -> Policy:
    document = {"Version": "2012-10-17", "Statement": list(statements)}
    return Policy(name=name + _SUFFIX, document=translate_policy(document).text)


def _allow(*actions: str) -> Mapping[str, object]:
    return {**ALL_OF_S3, "Action": list(actions)}


_DEFAULTS = {
    policy.name: policy
    for policy in (
        _define_policy("consoleAdmin", *ALL_OF_MINIO),
        _define_policy("diagnostics", _allow(*(f"admin:{name}" for name in _DIAGNOSTICS.split()))),
        _define_policy("readonly", _allow("s3:GetBucketLocation", "s3:GetObject")),
        _define_policy("readwrite", ALL_OF_S3),
        _define_policy("writeonly", _allow("s3:PutObject")),
    )
}
_RENAMED = frozenset({*_DEFAULTS, f"admin{_SUFFIX}"})  # `admin` is a free name at MinIO


@dataclass(frozen=True, slots=True)
class PolicyNames:
    minio_compatible: bool

    @property
    def defaults(self) -> Mapping[str, Policy]:
        """The policies that exist without being stored, by their stored names."""
        return _DEFAULTS if self.minio_compatible else {}

    @property
    def reserved(self) -> frozenset[str]:
        """The stored names that MinIO's clients know by another name."""
        return _RENAMED if self.minio_compatible else frozenset()

    def from_minio(self, name: str) -> str:
        if self.minio_compatible and name + _SUFFIX in _RENAMED:
            return name + _SUFFIX
        return SAME.get(name, name)

    def to_minio(self, name: str) -> str:
        if self.minio_compatible and name in _RENAMED:
            return name.removesuffix(_SUFFIX)
        return _MINIO_NAMES.get(name, name)

    def list_namesakes(self, stored: Iterable[str]) -> set[str]:
        """Adds Holdfast's built-in policies that clients see under the same names, so that a detach leaves none."""
        return {
            each
            for name in stored
            for each in (name, SAME.get(self.to_minio(name), self.to_minio(name)))
            if self.to_minio(each) == self.to_minio(name)
        }

    def format_list(self, stored: Iterable[str]) -> str:
        return ",".join(dict.fromkeys(map(self.to_minio, stored)))

    def parse_list(self, text: str) -> tuple[str, ...]:
        names = filter(None, map(str.strip, text.split(",")))
        return tuple(dict.fromkeys(map(self.from_minio, names)))

    def find_policy(self, directory: Directory, name: str) -> Policy | None:
        return directory.policy_index.get(name) or self.defaults.get(name)

    def attach(self, directory: Directory, name: str, **holder: str) -> Directory:
        if name in self.defaults and name not in directory.policy_index:
            directory = policies.add_policy(directory, self.defaults[name])
        return policies.attach(directory, name, **holder)
