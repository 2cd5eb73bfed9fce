# SPDX-License-Identifier: Apache-2.0
"""The role of a site, and the credential that proves the role."""

import enum
from typing import NamedTuple


class Role(enum.StrEnum):
    """The authority that the CA grants to a site in its certificates."""

    CORE = 'core'
    """The site administers the cluster, and may change every record."""
    EDGE = 'edge'
    """The site is limited by the rules in ``core.records.authority``."""


class Credential(NamedTuple):
    """The part of a node's certificate that signed records carry.

    A complete X.509 certificate would enlarge a typical record by half, so
    the CA also signs these four values separately.

    :ivar issued: time of issue, in microseconds since 1970
    :ivar key: the node's P-256 public key, as a compressed point (SEC 1)
    :ivar ca_signature: the CA's ECDSA signature of the other values
    """

    site: str
    role: Role
    issued: int
    key: bytes
    ca_signature: bytes
