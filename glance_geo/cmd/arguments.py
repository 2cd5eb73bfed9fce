# SPDX-License-Identifier: Apache-2.0
"""Command-line arguments that several commands share."""

from glance_geo.core import site_names
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.operations import images


def resolve_image_id(records: RecordReader, name_or_id: str, site: str) -> str:
    """Return the ID of the image that a command-line argument names.

    An ID is accepted even if the image has been deleted. A name matches only
    images that have not been deleted.

    :param site: the name of the local site, for the error message
    :raises ConfigurationInvalid: no image matches, or several images have the
        name. The message then lists their IDs.
    """
    if records.get('image', name_or_id) is not None:
        return name_or_id
    return images.find(records, name_or_id, site).id


def add_site_argument(parser, help):
    """Add the required positional argument ``SITE``."""
    parser.add_argument(
        'site', metavar='SITE', type=site_names.parse, help=help
    )
