"""HOLDFAST_OPENID_PROVIDERS: providers whose users get policies without an IAM role, and MinIO's variables for them."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from typing import Annotated

import msgspec

DEFAULT_NAME = "_"  # of the configuration whose variables have no suffix
_VARIABLE = re.compile(
    r"MINIO_IDENTITY_OPENID_(ENABLE|CONFIG_URL|CLIENT_ID|CLIENT_SECRET|CLAIM_NAME|CLAIM_PREFIX|CLAIM_USERINFO"
    r"|ROLE_POLICY|SCOPES|DISPLAY_NAME|REDIRECT_URI_DYNAMIC|REDIRECT_URI|COMMENT)(?:_(.+))?"
)
_SWITCH = {
    **dict.fromkeys(("on", "true", "1", "enabled"), True),
    **dict.fromkeys(("off", "false", "0", "disabled"), False),
}
_Url = Annotated[str, msgspec.Meta(pattern=r"^https?://[^/\s?#]+[^\s#]*\Z")]
_Name = Annotated[str, msgspec.Meta(pattern=r"^[\w-][\w.-]{0,79}\Z")]
_Text = Annotated[str, msgspec.Meta(min_length=1)]


class SignOnProvider(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A client at an OpenID provider. Its users get `role_policies`, or else the policies that `claim` names."""

    config_url: _Url
    client_id: _Text
    client_secret: str = ""
    claim: _Text = "policy"
    role_policies: tuple[_Text, ...] = ()
    userinfo: bool = False  # adds the claims of the UserInfo endpoint
    scopes: tuple[_Text, ...] = ()
    display_name: str = ""
    redirect_uri: _Url | None = None
    redirect_to_host: bool = False  # takes the redirect URI's host from the request

    def __repr__(self) -> str:
        return f"SignOnProvider({self.config_url!r}, {self.client_id!r})"

    @property
    def id(self) -> str:
        """Identifies the provider in sessions and access keys, whatever its name and its policies."""
        return hashlib.sha256(f"{self.config_url} {self.client_id}".encode()).hexdigest()[:16]

    @property
    def role_id(self) -> str:
        """The last part of the role ARN that MinIO prints for this client."""
        digest = hashlib.sha1(self.client_id.encode(), usedforsecurity=False).digest()
        return base64.urlsafe_b64encode(digest).decode().rstrip("=")


def parse_sign_on_providers(text: str) -> dict[str, SignOnProvider]:
    try:
        found = msgspec.json.decode(text, type=dict[_Name, SignOnProvider])
    except msgspec.DecodeError as error:
        example = '{"work": {"config_url": "https://…", "client_id": "…"}}'
        # Of msgspec's messages, only this one quotes the text.
        known = f"an unknown field (known: {', '.join(SignOnProvider.__struct_fields__)})"
        reason = re.sub(r"unknown field .*", known, str(error), flags=re.DOTALL)
        raise ValueError(f"{reason}; use JSON such as {example}") from None
    if len({each.client_id for each in found.values()}) < len(found):
        raise ValueError("two providers have the same client ID; give each its own")
    return found


def take_minio_providers(unread: dict[str, str], problems: list[str], warnings: list[str]) -> str:
    """Removes MinIO's OpenID variables from `unread`, and returns the setting's text, or ""."""
    configurations: dict[str, dict[str, str]] = {}
    for variable in sorted(unread):
        if match := _VARIABLE.fullmatch(variable):
            parts = configurations.setdefault(match[2] or DEFAULT_NAME, {})
            parts[match[1]] = unread.pop(variable).strip()
    providers = {}
    for name, parts in configurations.items():
        suffix = "" if name == DEFAULT_NAME else f"_{name}"
        try:
            if provider := _translate(parts, suffix):
                providers[name] = provider
            elif "ENABLE" not in parts:
                warnings += [
                    f"MINIO_IDENTITY_OPENID_{part}{suffix} has no effect, because its CONFIG_URL is not set"
                    for part in parts
                ]
        except ValueError as error:
            problems.append(f"MINIO_IDENTITY_OPENID_{error}")
    return json.dumps(providers) if providers else ""


def _translate(parts: dict[str, str], suffix: str) -> dict[str, object] | None:
    """Returns None for a disabled configuration. An error's text begins with the end of a variable's name."""

    def is_on(name: str, default: bool = False) -> bool:
        if name in parts and parts[name].lower() not in _SWITCH:
            raise ValueError(f"{name}{suffix} is not valid: use on or off")
        return _SWITCH[parts[name].lower()] if name in parts else default

    def split(name: str) -> list[str]:
        return parts.get(name, "").replace(",", " ").split()

    if not is_on("ENABLE", default="CONFIG_URL" in parts):
        return None
    for name in ("CONFIG_URL", "CLIENT_ID"):
        if not parts.get(name):
            raise ValueError(f"{name}{suffix} is not set: set it, or disable this provider")
    claim = parts.get("CLAIM_PREFIX", "") + parts.get("CLAIM_NAME", "policy")
    if split("ROLE_POLICY") and claim != "policy":
        raise ValueError(f"ROLE_POLICY{suffix} and a claim name are both set: remove one of them")
    return {
        "config_url": parts["CONFIG_URL"],
        "client_id": parts["CLIENT_ID"],
        "client_secret": parts.get("CLIENT_SECRET", ""),
        "claim": claim,
        "role_policies": split("ROLE_POLICY"),
        "userinfo": is_on("CLAIM_USERINFO"),
        "scopes": split("SCOPES"),
        "display_name": parts.get("DISPLAY_NAME", ""),
        "redirect_uri": parts.get("REDIRECT_URI"),
        "redirect_to_host": is_on("REDIRECT_URI_DYNAMIC"),
    }
