"""A backup in which every field of every kind of identity is used. tests/golden/backup/ has it as a file."""

import json
from pathlib import Path

from msgspec.structs import replace

from iam import entities as iam
from iam.backup_records import read_records
from iam.row_documents import write_document
from iam.row_map import RowMap, run_steps
from iam.session import SignIn
from node.services.backup.contents import Backup, BucketRecord

GOLDEN = Path(__file__).parents[3] / "golden/backup"
PASSPHRASE = "gr\u00fcne Wiese"
TENANT = "123456789012"


def policy(effect, action, **more):
    statement = {"Effect": effect, "Action": action, **(more or {"Resource": "*"})}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def key(name, **more):
    return iam.AccessKey(id=name, secret=f"secret-of-{name}", created_s=1.0, **more)


def build_account(prefix):
    allow, deny = policy("Allow", "s3:*"), policy("Deny", "s3:DeleteObject")
    common = {"created_s": 2.0, "path": "/team/"}
    tagged = {**common, "tags": (("a", "b"),)}
    holder = {"policies": ("all",), "inline": (iam.InlinePolicy(name="keep", document=deny),)}
    limited = key(
        f"{prefix}-ann",
        status=iam.KeyStatus.INACTIVE,
        policy=deny,
        expires_s=9.0,
        title="t",
        description="d",
        provider="p",
    )
    sign_in = SignIn(
        provider="p",
        user="ann",
        name="Ann",
        policies=("all",),
        claims={"jwt:sub": "a", "jwt:groups": ("a", "b")},
        issued_s=1.0,
        expires_s=3.0,
        verified_s=2.0,
    )
    first = iam.PolicyVersion(number=1, document=deny, created_s=1.0)
    trusted = "arn:aws:iam::000000000000:user/gone"
    return iam.DirectoryDocument(
        alias=f"{prefix}-alias",
        users=(
            iam.User(
                name="ann",
                access_keys=(limited,),
                enabled=False,
                boundary="all",
                made_as="anna",
                sign_ins=(sign_in,),
                **tagged,
                **holder,
            ),
            # An early release created this user, who therefore owns by name.
            iam.User(
                name="bob", access_keys=(key(f"{prefix}-bob"),), policies=("admin",), created_s=3.0
            ),
        ),
        groups=(
            iam.Group(name="staff", members=("ann", "bob"), made_as="crew", **common, **holder),
        ),
        policies=(
            iam.Policy(
                name="all",
                document=allow,
                description="d",
                number=2,
                newest=3,
                changed_s=4.0,
                others=(first,),
                **tagged,
            ),
        ),
        roles=(
            iam.Role(
                name="reader",
                trust=policy("Allow", "sts:AssumeRole", Principal={"AWS": trusted}),
                principals=((trusted, "AIDA" + "A" * 17),),
                description="d",
                max_session_s=7200,
                boundary="all",
                **tagged,
                **holder,
            ),
        ),
        providers=(
            iam.Provider(
                url="https://id.example.com",
                clients=("c",),
                thumbprints=("t",),
                created_s=5.0,
                tags=(("a", "b"),),
            ),
        ),
        mfa_devices=(
            iam.MfaDevice(
                name="phone",
                secret=b"m" * 20,
                user="ann",
                enabled_s=6.0,
                ahead_steps=1,
                used_step=7,
                **tagged,
            ),
        ),
    )


DOCUMENT = replace(
    build_account("main"),
    master_keys=(iam.MasterKey(name="holdfast", versions=(b"1" * 32, b"2" * 32)),),
    accounts=(
        iam.AccountDocument(
            id=TENANT,
            name="tenant",
            access_keys=(key("tenant"),),
            created_s=8.0,
            identities=replace(build_account("tenant"), account=TENANT, owner="tenant"),
        ),
    ),
)
ROWS = run_steps(write_document(RowMap(), DOCUMENT))
BACKUP = Backup(
    created_s=1e9,
    identities=run_steps(read_records(ROWS, b"", 2**30))[0],
    buckets=[
        BucketRecord("early.-name", 9.0, "bob", {"versioning": "Enabled"}),
        BucketRecord("rented", 10.0, "tenant", {"quota": '{"size_bytes":1,"objects":0}'}),
    ],
    node_settings=["HOLDFAST_REGION=us-east-1", "'far' in HOLDFAST_REPLICATION_TARGETS"],
)
