"""Adds, removes and finds the statements of a bucket policy that give everyone access to a folder. No I/O.

The node alone decides requests. Where a statement might give access, this module reports that it does.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from iam.document import DIALECT, VERSIONS, PolicyKind, parse
from iam.errors import MalformedPolicy
from iam.foreign_policies import as_list
from iam.minio.grammar import correct_element_case
from iam.patterns import Wildcard, parse_tokens
from iam.public import is_public
from node.cli.client import RequestFailed

Statement = dict[str, Any]

DOWNLOAD, LIST, LOCATE = "s3:GetObject", "s3:ListBucket", "s3:GetBucketLocation"
_ARN = "arn:aws:s3:::"
_EVERYONE = ("*", {"AWS": "*"}, {"AWS": ["*"]})
_ELEMENTS = {"Sid", "Effect", "Principal", "Action", "Resource", "Condition"}


class Grant(NamedTuple):
    """Everyone may perform `action` on the keys that begin with `prefix`."""

    action: str
    prefix: str


class _Pattern(NamedTuple):
    head: str  # the text before the first wildcard or variable
    is_exact: bool = False
    is_prefix: bool = False  # the head and one "*"

    def may_begin_with(self, text: str) -> bool:
        return self.head.startswith(text) or (not self.is_exact and text.startswith(self.head))


@dataclass
class PublicPolicy:
    bucket: str
    statements: list[Statement]
    header: dict[str, Any]  # the policy's other elements

    @classmethod
    def parse(cls, bucket: str, text: bytes) -> PublicPolicy:
        """`text` is empty for a bucket without a policy."""
        if not text:
            return cls(bucket, [], {"Version": VERSIONS[0]})
        # Conditions compare numbers as they are written.
        header = correct_element_case(json.loads(text, parse_float=str))
        return cls(bucket, list(as_list(header.pop("Statement", None) or [])), header)

    def encode(self) -> bytes:
        document = {**self.header, "Statement": self.statements}
        return json.dumps(document, separators=(",", ":"), ensure_ascii=False).encode()

    # ---- changes ---------------------------------------------------------------------------------------
    def publish(self, folder: str, *, listing: bool) -> None:
        """Without `listing`, it also removes the listing of exactly this folder."""
        if not listing:
            own = [Grant(LIST, folder)]
            self.statements = [each for each in self.statements if self.read_grants(each) != own]
        for action in (DOWNLOAD, LIST) if listing else (DOWNLOAD,):
            if Grant(action, folder) not in self.list_grants():
                self.statements.append(self._build_statement(action, folder))

    def unpublish(self, folder: str) -> list[Grant]:
        """Removes the statements that only publish the folder or parts of it, and returns what they granted."""
        kept, removed = [], []
        for statement in self.statements:
            grants = self.read_grants(statement)
            if grants and all(grant.prefix.startswith(folder) for grant in grants):
                removed += grants
            else:
                kept.append(statement)
        self.statements = kept
        return removed

    def _build_statement(self, action: str, folder: str) -> Statement:
        pattern = re.sub(r"[*?$]", r"${\g<0>}", folder) + "*"
        if "$" in pattern:
            self._enable_variables()
        statement: Statement = {"Effect": "Allow", "Principal": "*", "Action": action}
        if action == DOWNLOAD:
            return statement | {"Resource": f"{_ARN}{self.bucket}/{pattern}"}
        condition = {"Condition": {"StringLike": {"s3:prefix": pattern}}} if folder else {}
        return statement | {"Resource": _ARN + self.bucket} | condition

    def _enable_variables(self) -> None:
        would_change = not self._has_variables and "${" in json.dumps(self.statements)
        if would_change or DIALECT in self.header:
            raise RequestFailed(
                f"the policy of {self.bucket} is in a format that cannot name a folder with *, ? or $. "
                "Nothing was changed. Choose another folder"
            )
        self.header["Version"] = VERSIONS[0]

    # ---- statements that only publish ------------------------------------------------------------------
    def list_grants(self) -> list[Grant]:
        return [grant for each in self.statements for grant in self.read_grants(each)]

    def read_grants(self, statement: Statement) -> list[Grant]:
        """Returns nothing unless all that the statement does is to let everyone download or list."""
        if (
            statement.get("Effect") != "Allow"
            or statement.get("Principal") not in _EVERYONE
            or statement.keys() - _ELEMENTS
        ):
            return []
        found = [
            self._read_grant(action, resource, statement.get("Condition") or {})
            for action in as_list(statement.get("Action", []))
            for resource in as_list(statement.get("Resource", []))
        ]
        grants = [grant for grant in found if grant is not None]
        return grants if len(grants) == len(found) else []

    def _read_grant(self, action: str, resource: str, condition: Statement) -> Grant | None:
        if action == DOWNLOAD and not condition:
            pattern, start = self._parse_pattern(resource), f"{_ARN}{self.bucket}/"
            if pattern.is_prefix and pattern.head.startswith(start):
                return Grant(action, pattern.head.removeprefix(start))
        elif action in (LIST, LOCATE) and resource == _ARN + self.bucket:
            if not condition:
                return Grant(action, "")
            listed = self._find_listed_prefixes(condition)
            is_only_condition = [len(keys) for keys in condition.values()] == [1]
            # `mc anonymous` writes an exact prefix.
            is_plain = [each.is_prefix or each.is_exact for each in listed] == [True]
            if action == LIST and is_only_condition and is_plain:
                return Grant(action, listed[0].head)
        return None

    # ---- all statements --------------------------------------------------------------------------------
    def iter_exposing(self, folder: str, *, by_listing: bool = False) -> Iterator[Statement]:
        """Yields the statements that may give anonymous users any access to the folder, or may let them list it."""
        for statement in self.statements:
            if self._may_allow_anonymous(statement) and self._may_reach(
                statement, folder, by_listing
            ):
                yield statement

    def _may_allow_anonymous(self, statement: Statement) -> bool:
        if statement.get("Effect") != "Allow":
            return False
        if "NotPrincipal" in statement:
            return True
        if '"*' not in json.dumps(statement.get("Principal")):
            return False
        if "aws:sourceip" in json.dumps(statement.get("Condition")).lower():
            return True  # not public for Block Public Access, but open to everyone in that network
        return self._is_public(statement) is not False

    def is_public(self) -> bool:
        """Returns whether Block Public Access certainly counts the policy as public."""
        return any(self._is_public(each) for each in self.statements)

    def _is_public(self, statement: Statement) -> bool | None:
        alone = json.dumps({**self.header, "Statement": [statement]})
        try:
            return is_public(parse(alone, PolicyKind.RESOURCE))
        except MalformedPolicy:
            return None

    def _may_reach(self, statement: Statement, folder: str, by_listing: bool) -> bool:
        actions = set(as_list(statement.get("Action", "*"))) - {LOCATE}
        if not actions:
            return False
        bucket = _ARN + self.bucket
        resources = [self._parse_pattern(each) for each in as_list(statement.get("Resource", "*"))]
        if not by_listing and any(each.may_begin_with(f"{bucket}/{folder}") for each in resources):
            return True
        if actions == {DOWNLOAD} or not any(bucket.startswith(each.head) for each in resources):
            return False
        # A listing shows all keys that begin with the requested prefix.
        listed = self._find_listed_prefixes(statement.get("Condition") or {})
        return not listed or any(_Pattern(each.head).may_begin_with(folder) for each in listed)

    def _find_listed_prefixes(self, condition: Statement) -> list[_Pattern]:
        for operator in ("StringLike", "StringEquals"):
            if values := condition.get(operator, {}).get("s3:prefix"):
                is_like = operator == "StringLike"
                return [self._parse_pattern(str(each), is_like) for each in as_list(values)]
        return []

    def _parse_pattern(self, text: str, wildcards: bool = True) -> _Pattern:
        try:
            tokens = parse_tokens(text, wildcards=wildcards, variables=self._has_variables)
        except MalformedPolicy:
            return _Pattern("")
        head = ""
        for position, token in enumerate(tokens):
            if not isinstance(token, str):
                return _Pattern(head, is_prefix=tokens[position:] == (Wildcard.ANY,))
            head += token
        return _Pattern(head, is_exact=True)

    @property
    def _has_variables(self) -> bool:
        return self.header.get("Version") == VERSIONS[0] or DIALECT in self.header
