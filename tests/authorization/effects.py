"""Generated effects on an object, conditions, and the decision that the manual gives for each pair."""

import random
from dataclasses import dataclass

ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"
SSE = "x-amz-server-side-encryption"
VERSION = "<the version's id>"  # in a condition, until the object exists
ETAG = "9dd4e461268c8034f5c8564e155c67a6"  # of the content "x"

# Each setting of a new object: its headers, and the condition keys that follow from them.
SETTINGS = {
    "encrypted": ({SSE: "AES256"}, {f"s3:{SSE}": "AES256"}),
    "master key": (
        {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "team"},
        {f"s3:{SSE}": "aws:kms", f"s3:{SSE}-aws-kms-key-id": "team"},
    ),
    "class": (
        {"x-amz-storage-class": "REDUCED_REDUNDANCY"},
        {"s3:x-amz-storage-class": "REDUCED_REDUNDANCY"},
    ),
    "redirect": (
        {"x-amz-website-redirect-location": "/new"},
        {"s3:x-amz-website-redirect-location": "/new"},
    ),
    "public": (
        {"x-amz-acl": "public-read"},
        {"s3:x-amz-acl": "public-read", "s3:x-amz-grant-read": f"uri={ALL_USERS}"},
    ),
    "hold": ({"x-amz-object-lock-legal-hold": "ON"}, {"s3:object-lock-legal-hold": "ON"}),
    "retained": (
        {"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": "2090-01-01T00:00:00Z"},
        {
            "s3:object-lock-mode": "GOVERNANCE",
            "s3:object-lock-retain-until-date": "2090",
            "s3:object-lock-remaining-retention-days": "many",
        },
    ),
    "create only": ({"if-none-match": "*"}, {"s3:if-none-match": "*"}),
    **{
        f"grant {name}": (
            {f"x-amz-grant-{name}": f"uri={ALL_USERS}"},
            {f"s3:x-amz-grant-{name}": f"uri={ALL_USERS}"},
        )
        for name in ("write", "read-acp", "write-acp", "full-control")
    },
}  # fmt: skip
# The value that a condition on each key asks for.
VALUES = {key: value for _, keys in SETTINGS.values() for key, value in keys.items()} | {
    "s3:VersionId": VERSION,
    "s3:ExistingObjectTag/state": "draft",
    "s3:RequestObjectTag/state": "draft",
    "s3:RequestObjectTagKeys": "state",
    "s3:if-match": ETAG,
    "s3:prefix": "home/",
    "s3:delimiter": "/",
    "s3:max-keys": "10",
    "s3:x-amz-object-ownership": "ObjectWriter",
    "s3:x-amz-copy-source": "effects/free/source",
    "s3:x-amz-metadata-directive": "COPY",
    f"s3:{SSE}-customer-algorithm": "AES256",
}
# Only some ways to write have these, so they rightly tell those ways apart.
OF_COPIES = ("s3:x-amz-copy-source", "s3:x-amz-metadata-directive")
_TAGS = ({}, {"state": "draft"}, {"state": "draft"}, {"state": "approved"}, {"team": "red"})
ACTIONS = {
    "write": ["s3:PutObject"],
    "read": ["s3:GetObject", "s3:GetObjectVersion"],
    "delete": ["s3:DeleteObject", "s3:DeleteObjectVersion"],
    "bypass": ["s3:BypassGovernanceRetention"],
    "tag": ["s3:PutObjectTagging", "s3:PutObjectVersionTagging"],
    "share": ["s3:PutObjectAcl", "s3:PutObjectVersionAcl"],
    "retain": ["s3:PutObjectRetention"],
}


@dataclass(frozen=True)
class Effect:
    kind: str  # one of ACTIONS
    stored_tags: dict  # of the object before the request
    new_tags: dict
    setting: str = ""  # one of SETTINGS
    by_version: bool = False
    if_match: bool = False

    @property
    def headers(self):
        return SETTINGS[self.setting][0] if self.setting else {}

    @property
    def keys(self):
        keys = {f"s3:ExistingObjectTag/{name}": value for name, value in self.stored_tags.items()}
        for name, value in self.new_tags.items():  # at most one
            keys |= {f"s3:RequestObjectTag/{name}": value, "s3:RequestObjectTagKeys": name}
        keys |= SETTINGS[self.setting][1] if self.setting else {}
        keys |= {"s3:VersionId": VERSION} if self.by_version else {}
        return keys | ({"s3:if-match": ETAG} if self.if_match else {})


@dataclass(frozen=True)
class Case:
    """An effect, and a policy that allows it only if `key` has its value, or denies it in that case."""

    effect: Effect
    key: str
    denies: bool

    @property
    def is_allowed(self):
        return (self.effect.keys.get(self.key) == VALUES[self.key]) != self.denies

    def condition(self, version):
        if self.key == "s3:object-lock-retain-until-date":
            return {"DateGreaterThan": {self.key: "2080-01-01T00:00:00Z"}}
        if self.key == "s3:object-lock-remaining-retention-days":
            return {"NumericGreaterThan": {self.key: "1000"}}
        return {"StringEquals": {self.key: VALUES[self.key].replace(VERSION, version)}}


def generate_effect(kind, pick):
    def chance():
        return pick.random() < 0.5

    def setting(names):
        return pick.choice([name for name in SETTINGS if name.startswith(names)])

    stored, new = pick.choice(_TAGS), pick.choice(_TAGS)
    match kind:
        case "write":
            return Effect(kind, {}, new, setting("") if chance() or chance() else "")
        case "read" | "delete":
            return Effect(kind, stored, {}, by_version=chance(), if_match=chance())
        case "bypass":
            return Effect(kind, stored, {}, by_version=True)
        case "tag":
            return Effect(kind, stored, new, by_version=chance())
        case "share":
            return Effect(kind, stored, {}, setting(("public", "grant")), chance())
        case _:
            return Effect(kind, stored, {}, "retained" if chance() else "", chance())


def generate_cases(kind, seed):
    """Yields a case for each key in which the effect has its value, if any can, and one in which it does not."""
    pick = random.Random(f"{kind} {seed}")
    effects = [generate_effect(kind, pick) for _ in range(300)]
    for key, value in VALUES.items():
        if kind == "write" and key in OF_COPIES:
            continue
        for has_value in (True, False):
            fitting = [each for each in effects if (each.keys.get(key) == value) == has_value]
            if fitting:
                yield Case(pick.choice(fitting), key, denies=pick.random() < 0.5)
