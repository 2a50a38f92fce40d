"""Runs identity scenarios, fills the directory and counts its reads."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator

import msgspec
import pytest

from iam import row_map
from iam.model import AccessKey, Directory, Policy, User
from tests.fakes.virtual_time import run_virtual
from tests.unit.iam.directory_changes import policy_text
from tests.unit.services.identity.identity_cluster import IdentityCluster

SECRET = "a-secret-to-hide"


def add_users(directory: Directory, numbers: range) -> Directory:
    """Adds users that each have an access key and their own policy."""
    for number in numbers:
        name = f"user{number:06}"
        key = AccessKey(id=f"KEY{number:06}", secret=SECRET, created_s=1.0)
        directory = directory.with_changes(
            Policy(name=name, document=policy_text(name)),
            User(name=name, access_keys=(key,), policies=(name,), created_s=1.0),
        )
    return directory


@contextlib.contextmanager
def count_leaf_reads() -> Iterator[Counter[str]]:
    """Counts the decoded leaves of all row maps. Every access to an identity decodes one."""
    counts: Counter[str] = Counter()
    decode = msgspec.msgpack.Decoder(dict[bytes, bytes]).decode

    def count(leaf: bytes) -> dict[bytes, bytes]:
        counts["leaves"] += 1
        return decode(leaf)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(row_map, "_decode_leaf", count)
        yield counts


def run_scenario(scenario: Callable[[IdentityCluster], Awaitable[None]], nodes: int = 4) -> None:
    async def main() -> None:
        await scenario(IdentityCluster(nodes))

    run_virtual(main())
