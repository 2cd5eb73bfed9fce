# SPDX-License-Identifier: Apache-2.0
"""The OpenStackClient entry point. Its plugin API prescribes these names."""

import argparse
from typing import Any

from glance_geo_client import api, errors
from glance_geo_client.scope import hook

API_NAME = 'image_geo'
API_VERSION_OPTION = 'os_image_geo_api_version'
DEFAULT_API_VERSION = '1'
API_VERSIONS = {'1': 'glance_geo_client.api.Api'}


def make_client(manager: Any) -> api.Api:
    """Create the HTTP client for the image endpoint of the user's region.

    :param manager: OpenStackClient's client manager
    :raises UsageInvalid: no image endpoint is configured
    """
    endpoint = manager.get_endpoint_for_service_type(
        'image', manager.region_name, manager.interface
    )
    if not endpoint:
        raise errors.UsageInvalid(
            'no image endpoint is known: set --os-cloud or --os-endpoint'
        )
    return api.Api(manager.session, endpoint)


def build_option_parser(
    parser: argparse.ArgumentParser,
) -> argparse.ArgumentParser:
    """Add the global ``--os-scope`` options to the ``openstack`` parser.

    Also installs the hook that runs image commands at the selected sites.
    """
    # openstacksdk treats options as cloud settings, like environment variables
    # (see hook.scope_environment). To avoid that, the option is stored under
    # another name, and as a list instead of a string.
    parser.add_argument(
        '--os-scope',
        dest='geo_scope',
        nargs=1,
        metavar='<scope>',
        help="Sites at which an image command runs: 'paris', 'paris & "
        "rennes' (both), 'paris | rennes' (the first available), 'paris "
        "%% rennes' (spread the data), 'eu-*', 'around(paris, 50ms)'. "
        'With a scope, commands that write also accept --wait and '
        '--wait-timeout <seconds> (Env: OS_SCOPE_IMAGE, OS_SCOPE)',
    )
    parser.add_argument(
        '--os-scope-timeout',
        # openstacksdk applies any setting whose name ends in "timeout" to
        # every request of every service.
        dest='geo_scope_seconds',
        metavar='<seconds>',
        type=hook.parse_seconds,
        default=hook.scope_environment().get('OS_SCOPE_TIMEOUT') or 10,
        help='Seconds to wait for a site in the scope before it is '
        'considered down, default=10 (Env: OS_SCOPE_TIMEOUT)',
    )
    hook.install()
    return parser
