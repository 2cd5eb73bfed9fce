# SPDX-License-Identifier: Apache-2.0
"""The description that each site publishes in its site record."""

import dataclasses
from collections.abc import Mapping
from typing import Any, Self

from glance_geo.core.records import fields
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.roles import Role

FIELD = 'site'
"""The field of a site record that contains the site's description."""

# Attribute name -> key in the stored document.
_KEYS = {
    'name': 'name',
    'node': 'node',
    'record_version': 'reads',
    'peers': 'peers',
    'release': 'release',
    'address': 'address',
    'role': 'role',
    'zone': 'zone',
    'free_bytes': 'free',
    'nodes': 'nodes',
}
_KNOWN_KEYS = frozenset(_KEYS.values())


@dataclasses.dataclass(frozen=True, slots=True)
class SiteInfo:
    """A site's description of itself. Only that site may write it.

    :ivar node: the node that published the description
    :ivar record_version: the newest record format that the site can read
    :ivar peers: the sites that this site is configured with or vouches for
    :ivar release: the installed version of glance_geo
    :ivar address: ``host:port`` of the agent on ``node``
    :ivar role: ``core`` or ``edge``; receivers check it against the signature
    :ivar zone: the placement zone; empty if the site has none
    :ivar free_bytes: the space that is available for new replicas
    :ivar nodes: node name -> address; empty for a site with one node
    :ivar unknown: entries that another release wrote
    """

    name: str | None = None
    node: str | None = None
    record_version: int | None = None
    peers: tuple[str, ...] = ()
    release: str | None = None
    address: str | None = None
    role: str | None = None
    zone: str = ''
    free_bytes: int | None = None
    nodes: Mapping[str, str] = dataclasses.field(default_factory=dict)
    unknown: Mapping[str, Any] = dataclasses.field(default_factory=dict)

    @property
    def is_published(self) -> bool:
        """False if the site has not described itself yet."""
        return self != SiteInfo(role=self.role, zone=self.zone)

    @classmethod
    def from_record(cls, record: Record | None) -> Self:
        """Decode a site's description, and apply what core sites assigned.

        An assigned zone replaces the zone in the description. A site that was
        last seen with an edge certificate is an edge site regardless of its
        description, and the zone that an edge site claims is ignored.
        """
        values = resolved_values(record) if record else {}
        info = cls._decode(values.get(FIELD))
        role, zone = info.role, info.zone
        if Role.EDGE in (role, values.get('role')):
            role, zone = Role.EDGE.value, ''
        if 'zone' in values:
            zone = values['zone'] or ''
        if (role, zone) == (info.role, info.zone):
            return info
        return dataclasses.replace(info, role=role, zone=zone)

    @classmethod
    def as_published(cls, record: Record | None) -> Self:
        """Decode the description exactly as the site wrote it.

        :returns: an instance with default values if there is no record, or if
            the description is missing or malformed
        """
        return cls._decode(record and resolved_values(record).get(FIELD))

    @classmethod
    def _decode(cls, document: Any) -> Self:
        if not document or not fields.is_value('site', FIELD, document):
            return cls()
        values = {
            attribute: document[key]
            for attribute, key in _KEYS.items()
            if document.get(key) is not None
        }
        values['peers'] = tuple(values.get('peers', ()))
        return cls(
            unknown={
                key: value
                for key, value in document.items()
                if key not in _KNOWN_KEYS
            },
            **values,
        )

    def to_document(self) -> dict[str, Any]:
        """Encode the description as the value of the record field."""
        values = {key: getattr(self, name) for name, key in _KEYS.items()}
        values['peers'] = list(self.peers)
        values['zone'] = self.zone or None
        values['nodes'] = dict(self.nodes) or None
        return {
            **{
                key: value
                for key, value in values.items()
                if value is not None
            },
            **self.unknown,
        }
