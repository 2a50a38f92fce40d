"""Makes an owner's writes, and remembers what the installation must hold afterwards."""

import contextlib
import hashlib
from collections import defaultdict

from botocore.exceptions import ClientError

BUCKETS = ("plain", "versioned", "encrypted")
SIZES = (0, 300, 5_000, 90_000, 700_000)  # stored in the catalog, in segments and in files
MASTER_KEY = "family"


class Refused(Exception):
    pass


@contextlib.contextmanager
def refusable():
    try:
        yield
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] not in (503, 507):
            raise
        raise Refused(str(error)) from None


def digest(body):
    return hashlib.sha256(body).hexdigest()[:16]


def read(s3, **address):
    try:
        response = s3.get_object(**address)
    except s3.exceptions.NoSuchKey:
        return None
    found = digest(response["Body"].read())
    assert response["Metadata"] == {"digest": found}, address
    assert ("ServerSideEncryption" in response) == (address["Bucket"] == "encrypted"), address
    return found


def is_allowed(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] != 403:
            raise
        return False
    return True


class Contents:
    """A refused write may still take effect, so each object and access key has a set of allowed states."""

    def __init__(self, site, rng):
        self.site, self.rng = site, rng
        self.objects = defaultdict(lambda: {None})
        self.versions, self.key_works, self.users = {}, {}, {}
        self._create_unencrypted_buckets()
        s3 = site.client()
        s3.create_bucket(Bucket="encrypted")
        site.command("encryption", "create", MASTER_KEY)
        default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": MASTER_KEY}
        rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": default}]}
        s3.put_bucket_encryption(Bucket="encrypted", ServerSideEncryptionConfiguration=rules)
        for bucket in BUCKETS:
            for number, size in enumerate(SIZES):
                self.put(bucket, f"key{number}", rng.randbytes(size))
        self.add_user("first")
        self.add_user("second")

    def _create_unencrypted_buckets(self):
        s3 = self.site.client()
        for bucket in ("plain", "versioned"):
            s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})

    @contextlib.contextmanager
    def _change(self, states, name, state):
        states[name].add(state)
        with refusable():
            yield
        states[name] = {state}

    def put(self, bucket, key, body, multipart=False):
        s3, address = self.site.client(), {"Bucket": bucket, "Key": key}
        metadata = {"digest": digest(body)}
        with self._change(self.objects, (bucket, key), digest(body)):
            if multipart:
                upload = s3.create_multipart_upload(**address, Metadata=metadata)
                address["UploadId"] = upload["UploadId"]
                etag = s3.upload_part(**address, PartNumber=1, Body=body)["ETag"]
                parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
                response = s3.complete_multipart_upload(**address, MultipartUpload=parts)
            else:
                response = s3.put_object(**address, Body=body, Metadata=metadata)
        if bucket == "versioned":
            self.versions[key, response["VersionId"]] = digest(body)

    def delete(self, bucket, key):
        with self._change(self.objects, (bucket, key), None):
            self.site.client().delete_object(Bucket=bucket, Key=key)

    def add_user(self, name):
        iam = self.site.client("iam")
        with refusable():
            iam.create_user(UserName=name)
            policy = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
            iam.attach_user_policy(UserName=name, PolicyArn=policy)
            created = iam.create_access_key(UserName=name)["AccessKey"]
        key = created["AccessKeyId"], created["SecretAccessKey"]
        self.users[key], self.key_works[key] = name, {True}

    def revoke_a_key(self):
        working = [key for key, states in self.key_works.items() if states == {True}]
        if len(working) > 1:
            key = working[-1]
            with self._change(self.key_works, key, False):
                iam = self.site.client("iam")
                iam.delete_access_key(UserName=self.users[key], AccessKeyId=key[0])

    def write_something(self):
        rng = self.rng
        bucket, key = rng.choice(BUCKETS), f"key{rng.randrange(8)}"
        match rng.choice(["put"] * 5 + ["multipart", "delete", "delete", "add", "revoke"]):
            case "delete":
                self.delete(bucket, key)
            case "add":
                self.add_user(f"user{rng.getrandbits(32)}")
            case "revoke":
                self.revoke_a_key()
            case kind:
                self.put(bucket, key, rng.randbytes(rng.choice(SIZES)), kind == "multipart")

    def check(self, node):
        """Reads everything through a node. Raises `Refused` if something is unavailable."""
        s3 = self.site.client(node=node)
        with refusable():
            listed = {
                (bucket, entry["Key"])
                for bucket in BUCKETS
                for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])
            }
            assert listed <= self.objects.keys()
            for (bucket, key), allowed in self.objects.items():
                assert read(s3, Bucket=bucket, Key=key) in allowed, (bucket, key)
                exists = {state is not None for state in allowed}
                assert ((bucket, key) in listed) in exists, (bucket, key)
            for (key, version), expected in self.versions.items():
                assert read(s3, Bucket="versioned", Key=key, VersionId=version) == expected, key

    def check_access(self, node):
        for key, allowed in self.key_works.items():
            user = self.site.client(keys=key, node=node)
            with refusable():
                assert is_allowed(user.list_objects_v2, Bucket="plain") in allowed, self.users[key]
                assert not is_allowed(user.delete_object, Bucket="plain", Key="key1")
