# SPDX-License-Identifier: Apache-2.0
"""A certificate authority for the TLS tests of database servers."""

import datetime
import ipaddress

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

_DAY = datetime.timedelta(days=1)


class Authority:
    """Signs certificates, as ``cockroach cert`` does."""

    def __init__(self, directory):
        self._directory = directory
        directory.mkdir()
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name(
            [x509.NameAttribute(x509.NameOID.COMMON_NAME, 'authority')]
        )
        self._write(
            'ca',
            self._signed(
                self._name, self._key, x509.BasicConstraints(True, None)
            ),
        )

    def _signed(self, name, key, *extensions):
        now = datetime.datetime.now(datetime.UTC)
        builder = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - _DAY)
            .not_valid_after(now + _DAY)
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=False)
        return builder.sign(self._key, hashes.SHA256())

    def _write(self, name, certificate, key=None):
        (self._directory / f'{name}.crt').write_bytes(
            certificate.public_bytes(serialization.Encoding.PEM)
        )
        if key is not None:
            path = self._directory / f'{name}.key'
            path.write_bytes(
                key.private_bytes(
                    serialization.Encoding.PEM,
                    serialization.PrivateFormat.PKCS8,
                    serialization.NoEncryption(),
                )
            )
            path.chmod(0o600)

    def issue(self, name, address='127.0.0.1'):
        """Write the certificate and key of a name; return their path."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name(
            [x509.NameAttribute(x509.NameOID.COMMON_NAME, name)]
        )
        self._write(
            name,
            self._signed(
                subject,
                key,
                x509.SubjectAlternativeName(
                    [x509.IPAddress(ipaddress.ip_address(address))]
                ),
            ),
            key,
        )
        return self._directory / name

    @property
    def certificate(self):
        return self._directory / 'ca.crt'
