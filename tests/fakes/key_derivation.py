"""Makes the deliberately slow derivation of a cluster's key cheap. Other processes then derive a different key."""

from unittest import mock

from cryptography.hazmat.primitives.kdf.scrypt import Scrypt


def quick_key_derivation():
    return mock.patch("iam.secrets.Scrypt", lambda **options: Scrypt(**options | {"n": 2}))
