# SPDX-License-Identifier: Apache-2.0
"""What OpenStackClient loads; it prescribes the names in this module."""

import argparse
from typing import Any

from glance_geo_client import api, errors
from glance_geo_client.scope import hook

API_NAME = 'image_geo'
API_VERSION_OPTION = 'os_image_geo_api_version'
DEFAULT_API_VERSION = '1'
API_VERSIONS = {'1': 'glance_geo_client.api.Api'}


def make_client(manager: Any) -> api.Api:
    """Return the API of the user's own site.

    :raises UsageInvalid: no endpoint is configured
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
    """Add the global options, and have the shell obey them."""
    # openstacksdk takes options as it takes variables (see hook.variables), so
    # this one has another name there, and is a list instead of a text.
    parser.add_argument(
        '--os-scope',
        dest='geo_scope',
        nargs=1,
        metavar='<scope>',
        help="Sites at which an image command runs: 'paris', "
        "'paris & rennes' (all), 'paris | rennes' (the first that can), "
        "'paris %% rennes' (spread), 'eu-*', 'around(paris, 50ms)'. With a "
        'scope, commands that write take --wait and --wait-timeout <seconds> '
        '(Env: OS_SCOPE_IMAGE, OS_SCOPE)',
    )
    parser.add_argument(
        '--os-scope-timeout',
        dest='geo_scope_patience',
        metavar='<seconds>',
        type=hook.seconds,
        default=hook.variables().get('OS_SCOPE_TIMEOUT') or 10,
        help='Time after which a silent site of the scope counts as down, '
        'default=10 (Env: OS_SCOPE_TIMEOUT)',
    )
    hook.install()
    return parser
