# SPDX-License-Identifier: Apache-2.0
"""The interface through which the record store signs and verifies records."""

from typing import Protocol

from glance_geo.core.roles import Credential, Role


class RecordKeys(Protocol):
    """A node's signing key and trusted CAs, which can change at any time."""

    @property
    def role(self) -> Role:
        """The role in the node's certificate. Needs no private key."""

    def sign(self, text: bytes) -> tuple[Credential, bytes]:
        """Return the node's credential, and its signature of ``text``.

        :raises ConfigurationInvalid: the key files are not usable
        """

    def verify(
        self, text: bytes, signer: Credential, signature: bytes
    ) -> None:
        """Verify a signature. The signer's certificate may have expired.

        :raises RecordUnauthorized: the signature or the credential is invalid
        """
