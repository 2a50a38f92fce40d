"""Types of the IAM and STS APIs: a parsed request and an action's definition."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Concatenate

from iam import delegation, own_keys
from iam.model import Directory, Holder, Policy, PrincipalKind, Tags
from iam.rows import fold
from iam.tables import Table
from node.api.iam.errors import IamApiError
from node.api.iam.responses import Element
from node.api.s3.messages import codec
from node.base import limits
from node.services.identity.callers import Caller
from node.services.identity.openid import IdTokenVerifier
from node.services.identity.service import IdentityService


@dataclass(slots=True, kw_only=True)
class IamRequest:
    """An authenticated IAM or STS request with its validated parameters."""

    caller: Caller
    params: Mapping[str, Any]
    identity: IdentityService
    issuers: IdTokenVerifier
    directory: Directory  # all accounts
    deadline: float
    now_s: float
    context: Mapping[str, str] = field(default_factory=dict)  # condition keys
    is_login: bool = False  # a person logs in to the console

    def __getitem__(self, name: str) -> Any:
        return self.params[name]

    def get(self, name: str, default: Any = "") -> Any:
        return self.params.get(name, default)

    @property
    def account_id(self) -> str:
        return self.caller.principal.account

    @property
    def account_directory(self) -> Directory:
        """The identities of the caller's account when the request arrived."""
        found = self.directory.directories_by_account.get(self.account_id)
        return found or Directory(account=self.account_id)

    @property
    def tags(self) -> Tags:
        """The Tags parameter. Raises IamApiError if a key is empty or repeated."""
        found: dict[str, str] = {}
        for tag in self.get("Tags") or ():
            name = tag.get("Key", "")
            if not name or name in found:
                raise IamApiError("InvalidInput", "Each tag must have a unique Key and a Value.")
            found[name] = tag.get("Value", "")
        return tuple(found.items())

    def paginate[T](self, items: Iterable[T], name: Callable[[T], str]) -> tuple[list[T], Element]:
        """Returns the requested page of `items`, sorted by name ignoring case, and the pagination elements."""
        by_name = {name(item): item for item in items}

        def list_names(after: str) -> list[str]:
            return sorted((each for each in by_name if fold(each) > fold(after)), key=fold)

        return self.paginate_names(list_names, by_name.get)

    def paginate_names[T](
        self, iter_names: Callable[[str], Iterable[str]], find: Callable[[str], T | None]
    ) -> tuple[list[T], Element]:
        """Returns the requested page of the names after the marker. `find` returns None for a name to skip.

        A page ends early, and may be empty, after IAM_LIST_SKIPPED_NAMES names were skipped.
        """
        marker, limit = self.get("Marker"), self.get("MaxItems", 100)
        last = codec.parse_continuation_token(marker) if marker else ""
        found: list[T] = []
        for position, name in enumerate(iter_names(last)):
            item = find(name)
            is_full = item is not None and len(found) == limit
            if is_full or position - len(found) >= limits.IAM_LIST_SKIPPED_NAMES:
                return found, {"IsTruncated": True, "Marker": codec.encode_continuation_token(last)}
            if item is not None:
                found.append(item)
            last = name
        return found, {"IsTruncated": False}

    def paginate_table[Named: Holder | Policy](
        self, table: Table[Named], is_wanted: Callable[[Named], bool] = lambda item: True
    ) -> tuple[list[Named], Element]:
        """Returns the requested page of the wanted entities whose path begins with PathPrefix."""
        prefix = self.get("PathPrefix")

        def find(name: str) -> Named | None:
            item = table[name]
            return item if item.path.startswith(prefix) and is_wanted(item) else None

        return self.paginate_names(table.iter_names_ignoring_case, find)

    def paginate_by_path[Named: Holder | Policy](
        self, items: Iterable[Named]
    ) -> tuple[list[Named], Element]:
        """Returns the requested page of the items whose path begins with PathPrefix."""
        prefix = self.get("PathPrefix")
        matching = (item for item in items if item.path.startswith(prefix))
        return self.paginate(matching, lambda item: item.name)

    async def update_directory[**P](
        self,
        modify: Callable[Concatenate[Directory, P], Directory],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Directory:
        """Commits `modify(directory, *args, **kwargs)` to the identities of the caller's account."""

        def change(old: Directory) -> Directory:
            new, principal = modify(old, *args, **kwargs), self.caller.principal
            delegation.check_new_keys(old, new, principal)
            return own_keys.bind_keys(old, new, principal) if principal.sign_in else new

        return await self.identity.directory_writer.modify_account(
            self.account_id, change, deadline=self.deadline
        )

    @property
    def target_user_name(self) -> str:
        """The UserName parameter, or by default the caller's name."""
        name = self.params.get("UserName")
        if name:
            return str(name)
        if self.caller.principal.kind not in (PrincipalKind.USER, PrincipalKind.SIGNED_IN):
            raise IamApiError(
                "ValidationError", "Must specify userName when calling with non-User credentials"
            )
        return self.caller.principal.name


def find_identity(directory: Directory, kind: str, name: str) -> Holder | None:
    """Returns the named "user", "group" or "role", or None if it does not exist or `kind` is another.
    A group is returned without its members.
    """
    indexes: Mapping[str, Mapping[str, Holder]] = {
        "user": directory.user_index,
        "group": directory.groups_without_members,
        "role": directory.role_index,
    }
    return indexes.get(kind, {}).get(name)


def request_tag_condition_keys(
    tags: Mapping[str, str | tuple[str, ...]],
) -> Mapping[str, str | tuple[str, ...]]:
    named = {f"aws:RequestTag/{name}": value for name, value in tags.items()}
    return {**named, "aws:TagKeys": tuple(tags)} if tags else {}


def resource_tag_condition_keys(tags: Tags) -> Mapping[str, str]:
    return {
        f"{service}:ResourceTag/{name}": value for name, value in tags for service in ("aws", "iam")
    }


Handler = Callable[[IamRequest], Awaitable[Element | None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionSpec:
    """The definition of one IAM or STS action.

    `parameters` maps each name to whether it is required; `unsupported` lists AWS's other parameters. `resource` is
    the parameter that names the resource to authorize. `signed` is False if the request authenticates without a
    signature. Authorization is skipped if the action needs no permission or its handler checks it.
    """

    name: str
    service: str
    handler: Handler
    parameters: Mapping[str, bool]
    unsupported: frozenset[str] = frozenset()
    resource: str = ""
    signed: bool = True
    skips_authorization: bool = False
