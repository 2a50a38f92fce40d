"""A certificate authority that issues loopback certificates for tests of Holdfast's own TLS.

Unlike tests.servers.certificates, it can renew certificates and issue expired or otherwise unusable ones.
"""

from __future__ import annotations

import datetime
import ipaddress
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from node.base.config.tls import TlsFiles

DAY = datetime.timedelta(days=1)
SIGNING = x509.KeyUsage(False, False, False, False, False, True, True, False, False)


class CertAuthority:
    def __init__(self, directory: Path, name: str = "test authority") -> None:
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.ca = directory / f"{name.replace(' ', '-')}.pem"
        self.ca.write_bytes(_pem(self._sign(self._name, self._key, DAY, authority=True)))

    def files(
        self,
        name: str = "node",
        *,
        lasts: datetime.timedelta = DAY,
        address: str = "127.0.0.1",
        uses: Sequence[x509.ObjectIdentifier] = (),
    ) -> TlsFiles:
        """Issues or renews the certificate `name`. `uses` is its extended key usage, unrestricted if empty."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        paths = self._directory / f"{name}.crt", self._directory / f"{name}.key"
        signed = self._sign(subject, key, lasts, authority=False, address=address, uses=uses)
        paths[0].write_bytes(_pem(signed))
        paths[1].write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        return TlsFiles(certificate=str(paths[0]), key=str(paths[1]), ca=str(self.ca))

    def corrupt_key(self, path: str) -> None:
        Path(path).write_text("no key")

    def _sign(
        self,
        subject: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        lasts: datetime.timedelta,
        *,
        authority: bool,
        address: str = "127.0.0.1",
        uses: Sequence[x509.ObjectIdentifier] = (),
    ) -> x509.Certificate:
        now = datetime.datetime.now(datetime.UTC)
        try:
            owner: x509.GeneralName = x509.IPAddress(ipaddress.ip_address(address))
        except ValueError:
            owner = x509.DNSName(address)
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - 2 * DAY)
            .not_valid_after(now + lasts)
            .add_extension(x509.BasicConstraints(ca=authority, path_length=None), critical=True)
            .add_extension(x509.SubjectAlternativeName([owner]), critical=False)
        )
        # Python's default context, which the tests' clients use, demands these extensions.
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        own = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        builder = builder.add_extension(issuer, critical=False).add_extension(own, critical=False)
        if authority:
            builder = builder.add_extension(SIGNING, critical=True)
        if uses:
            builder = builder.add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        return builder.sign(self._key, hashes.SHA256())


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)
