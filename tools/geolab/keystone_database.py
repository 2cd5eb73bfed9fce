# SPDX-License-Identifier: Apache-2.0
"""Create and populate the database of a lab's Keystone.

One process replaces dozens of ``keystone-manage`` and ``openstack`` commands,
each of which spends seconds on imports. The arguments are the path of
keystone.conf and the catalogue as JSON: {region: {type: {interface: URL}}}.
"""

import itertools
import json
import sys
import uuid

from keystone import server
from keystone.common import provider_api
from keystone.common.sql import upgrades

from geolab import accounts
from geolab.tokens import project_id

_APIS = provider_api.ProviderAPIs
_EACH_IMPLIES_THE_NEXT = 'admin', 'manager', 'member', 'reader'
_SERVICES = {'identity': 'keystone', 'image': 'glance'}
_IN_DOMAIN = {'domain_id': 'default', 'enabled': True}


def _create(create, resource_id, **values):
    create(resource_id, {'id': resource_id, **values})
    return resource_id


def _add_roles():
    """Create the default roles; return their ids by name."""
    roles = {
        name: _create(_APIS.role_api.create_role, uuid.uuid4().hex, name=name)
        for name in (*_EACH_IMPLIES_THE_NEXT, 'service')
    }
    for prior, implied in itertools.pairwise(_EACH_IMPLIES_THE_NEXT):
        _APIS.role_api.create_implied_role(roles[prior], roles[implied])
    return roles


def _add_users(roles):
    resources, grants = _APIS.resource_api, _APIS.assignment_api
    _create(resources.create_domain, 'default', name='Default', enabled=True)
    for name in {account.project for account in accounts.USERS.values()}:
        _create(
            resources.create_project, project_id(name), name=name, **_IN_DOMAIN
        )
    for name, (project, role) in accounts.USERS.items():
        user = _APIS.identity_api.create_user(
            {'name': name, 'password': accounts.PASSWORD, **_IN_DOMAIN}
        )['id']
        grants.add_role_to_user_and_project(
            user, project_id(project), roles[role]
        )
        if name in accounts.SYSTEM_ROLES:
            grants.create_system_grant_for_user(
                user, roles[accounts.SYSTEM_ROLES[name]]
            )


def _add_region(region, services):
    _APIS.catalog_api.create_region({'id': region})
    for kind, urls in services.items():
        for interface, url in urls.items():
            _create(
                _APIS.catalog_api.create_endpoint,
                accounts.endpoint_id(kind, region, interface),
                service_id=accounts.service_id(kind),
                region_id=region,
                interface=interface,
                url=url,
                enabled=True,
            )
    _APIS.unified_limit_api.create_registered_limits(
        [
            {
                'id': uuid.uuid4().hex,
                'service_id': accounts.service_id('image'),
                'region_id': region,
                'resource_name': resource,
                'default_limit': limit,
            }
            for resource, limit in accounts.LIMITS.items()
        ]
    )


def main(config_file, catalogue):
    # Keystone parses the command line of the program that imports it.
    del sys.argv[1:]
    server.configure(config_files=[config_file])
    upgrades.offline_sync_database_to_version()
    server.setup_backends()
    _add_users(_add_roles())
    for kind, name in _SERVICES.items():
        _create(
            _APIS.catalog_api.create_service,
            accounts.service_id(kind),
            type=kind,
            name=name,
            enabled=True,
        )
    for region, services in json.loads(catalogue).items():
        _add_region(region, services)


if __name__ == '__main__':
    main(*sys.argv[1:])
