# SPDX-License-Identifier: Apache-2.0
"""The policy rules of the API, and their defaults."""

from collections.abc import Iterable
from typing import NamedTuple

from oslo_policy import policy

_ADMIN = 'rule:context_is_admin'
_READER = f'{_ADMIN} or role:reader'
_OWNER = f'{_ADMIN} or (role:reader and project_id:%(project_id)s)'


class Rule(NamedTuple):
    """A rule, and who may if the operator says nothing."""

    name: str
    default: str
    description: str

    def documented(
        self, operations: Iterable[tuple[str, str]]
    ) -> policy.RuleDefault:
        """Return the rule for oslo.policy.

        :param operations: (method, path) of the requests that it guards
        """
        return policy.DocumentedRuleDefault(
            self.name,
            self.default,
            self.description,
            [{'method': method, 'path': path} for method, path in operations],
            scope_types=['project'],
        )


GET_SITES = Rule(
    'geo:get_sites', _READER, 'See sites, their zones and their distances.'
)
GET_REPLICAS = Rule(
    'geo:get_replicas',
    _READER,
    'See where the images are that Glance shows to the caller.',
)
EXPLAIN = Rule(
    'geo:explain_placement',
    _OWNER,
    'See why an image is at a site. Reasons may tell of the quota of its '
    "project, and of the operator's defaults.",
)
GET_DETAILS = Rule(
    'geo:get_details',
    _ADMIN,
    'See the nodes of replicas, the bytes that crossed links for them, and '
    'the texts of errors, which may have addresses and paths.',
)
GET_LINKS = Rule(
    'geo:get_links', _ADMIN, 'See links and nodes, with their addresses.'
)
GET_TRANSFERS = Rule(
    'geo:get_transfers', _ADMIN, 'See transfers and pulls, of all projects.'
)
MANAGE_TRANSFERS = Rule(
    'geo:manage_transfers',
    _ADMIN,
    'Pause, resume and retry transfers, of all projects.',
)
MANAGE_REPLICAS = Rule(
    'geo:manage_replicas',
    _ADMIN,
    'Pull an image to this site, outside any quota, or evict it.',
)
GET_CONFLICTS = Rule(
    'geo:get_conflicts', _ADMIN, 'See conflicts, of all projects.'
)
RESOLVE_CONFLICT = Rule(
    'geo:resolve_conflict', _ADMIN, 'End conflicts, of all projects.'
)
GET_TRASH = Rule('geo:get_trash', _ADMIN, 'See the trash, of all projects.')
RESTORE_TRASH = Rule(
    'geo:restore_trash', _ADMIN, 'Restore images, of all projects.'
)
GET_EVENTS = Rule('geo:get_events', _ADMIN, 'See events, of all projects.')
