# SPDX-License-Identifier: Apache-2.0
"""The oslo.policy authorization rules of the API, and their defaults."""

from collections.abc import Iterable
from typing import NamedTuple

from oslo_policy import policy

_ADMIN = 'rule:context_is_admin'
_READER = f'{_ADMIN} or role:reader'
_OWNER = f'{_ADMIN} or (role:reader and project_id:%(project_id)s)'
_MEMBER = f'{_ADMIN} or (role:member and project_id:%(project_id)s)'


class Rule(NamedTuple):
    """An oslo.policy rule: its name, default check string and description."""

    name: str
    default: str
    description: str

    def documented(
        self, operations: Iterable[tuple[str, str]]
    ) -> policy.RuleDefault:
        """Convert this rule to an oslo.policy ``DocumentedRuleDefault``.

        :param operations: the (HTTP method, path) pairs that the rule protects
        """
        return policy.DocumentedRuleDefault(
            self.name,
            self.default,
            self.description,
            [{'method': method, 'path': path} for method, path in operations],
            scope_types=['project'],
        )


MODIFY_IMAGE = Rule('modify_image', '', "Glance's own rule for image updates.")
GET_SITES = Rule(
    'geo:get_sites',
    _READER,
    'List sites with their zones and round-trip times.',
)
GET_REPLICAS = Rule(
    'geo:get_replicas',
    _READER,
    'List the replicas of the images that are visible to the caller.',
)
EXPLAIN = Rule(
    'geo:explain_placement',
    _OWNER,
    "Show the reasons for an image's placement. They can reveal the "
    "operator's defaults.",
)
GET_DETAILS = Rule(
    'geo:get_details',
    _ADMIN,
    'Show the node and the transferred bytes of each replica, and error '
    'messages, which can contain addresses and paths.',
)
GET_TRANSFERS = Rule(
    'geo:get_transfers', _ADMIN, 'List the image transfers of all projects.'
)
MANAGE_TRANSFERS = Rule(
    'geo:manage_transfers',
    _ADMIN,
    'Pause and resume the image transfers of all projects.',
)
GET_CONFLICTS = Rule(
    'geo:get_conflicts',
    _OWNER,
    'List the metadata conflicts of an image. A caller who passes this rule '
    'for every project can list all conflicts.',
)
RESOLVE_CONFLICT = Rule(
    'geo:resolve_conflict',
    _MEMBER,
    "Resolve the metadata conflicts of an image, within Glance's policy for "
    'image updates. A caller who passes this rule for every project can '
    'resolve any conflict.',
)
GET_TRASH = Rule(
    'geo:get_trash',
    _ADMIN,
    'List the images of all projects that are in the trash.',
)
RESTORE_TRASH = Rule(
    'geo:restore_trash',
    _ADMIN,
    'Restore the images of any project from the trash.',
)
