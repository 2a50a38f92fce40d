"""A private certificate authority and a server certificate for loopback, which strict TLS clients accept."""

from __future__ import annotations

import datetime
import ipaddress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa


class Certificates:
    """The PEM files `ca`, `crt` and `key`. The key is RSA, so that Kubernetes can sign tokens with it."""

    def __init__(self, folder: Path, address: str = "127.0.0.1") -> None:
        self.ca, self.crt, self.key = (str(folder / n) for n in ("ca.crt", "tls.crt", "tls.key"))
        now = datetime.datetime.now(datetime.UTC)
        ca_key, key = (rsa.generate_private_key(65537, 2048) for _ in range(2))

        def issue(name: str, subject: rsa.RSAPrivateKey, *extensions: x509.ExtensionType) -> bytes:
            builder = x509.CertificateBuilder(
                issuer_name=x509.Name.from_rfc4514_string("CN=test CA"),
                subject_name=x509.Name.from_rfc4514_string(f"CN={name}"),
                public_key=subject.public_key(),
                serial_number=x509.random_serial_number(),
                not_valid_before=now - datetime.timedelta(hours=1),
                not_valid_after=now + datetime.timedelta(days=1),
            )
            for extension in (
                x509.SubjectKeyIdentifier.from_public_key(subject.public_key()),
                x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()),
                *extensions,
            ):
                critical = isinstance(extension, x509.BasicConstraints)
                builder = builder.add_extension(extension, critical)
            return builder.sign(ca_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

        signing = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
        names = [x509.IPAddress(ipaddress.ip_address(address)), x509.DNSName("localhost")]
        authority = issue("test CA", ca_key, x509.BasicConstraints(True, None), signing)
        Path(self.ca).write_bytes(authority)
        Path(self.crt).write_bytes(issue(address, key, x509.SubjectAlternativeName(names)))
        Path(self.key).write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
