# SPDX-License-Identifier: Apache-2.0
"""The users, projects, services and limits in a lab's Keystone."""

import typing

from geolab.tokens import project_id

PASSWORD = 'lab-password'
"""The password of every user."""


class Account(typing.NamedTuple):
    """A user's project, and the user's role in it."""

    project: str
    role: str


USERS = {
    'admin': Account('admin', 'admin'),
    'alice': Account('demo', 'member'),
    'rita': Account('demo', 'reader'),
    'bob': Account('other', 'member'),
    'carol': Account('third', 'member'),
    'glance': Account('service', 'service'),
}
SYSTEM_ROLES = {'admin': 'admin', 'glance': 'reader'}
"""Glance reads the limits of all projects with a system-scoped token."""

LIMITS = {
    'image_size_total': 1_000_000,
    'image_stage_total': 1_000_000,
    'image_count_total': 1_000_000,
    'image_count_uploading': 1_000,
}
"""The default limits in every region; sizes are in MiB."""


def service_id(kind):
    """Return the id of the service of a type, such as ``image``."""
    return project_id(f'service/{kind}')


def endpoint_id(kind, region, interface):
    """Return the id of an endpoint in the catalogue."""
    return project_id(f'endpoint/{kind}/{region}/{interface}')


def environment(user):
    """Return the variables with which ``openstack`` acts as a user."""
    return {
        'OS_AUTH_TYPE': 'v3password',
        'OS_USERNAME': user,
        'OS_PASSWORD': PASSWORD,
        'OS_PROJECT_NAME': USERS[user].project,
        'OS_USER_DOMAIN_ID': 'default',
        'OS_PROJECT_DOMAIN_ID': 'default',
    }
