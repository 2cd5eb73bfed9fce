# SPDX-License-Identifier: Apache-2.0
"""Commands on images whose deletion met a change that it had not seen."""

import datetime

from glance_geo.assembly import metadata, stores
from glance_geo.cmd import output
from glance_geo.conf import options
from glance_geo.core.records.resolution import shown
from glance_geo.operations import trash


class TrashList(output.Lister):
    """List images that were deleted at one site while another changed them.

    Their bits stay for geo_trash_days; "trash restore" gives one back.
    """

    examples = ('trash list',)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        return ('ID', 'Name', 'Owner', 'Size', 'Goes at'), [
            (
                each.id,
                each.name,
                each.owner,
                each.size,
                datetime.datetime.fromtimestamp(
                    each.goes_at, datetime.UTC
                ).isoformat(timespec='seconds'),
            )
            for each in trash.trashed(
                metadata.records(conf), conf[options.GROUP].geo_trash_days
            )
        ]


class TrashRestore(output.ShowOne):
    """Give a deleted image back, once, under a new id."""

    examples = ('trash restore $IMAGE_ID',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('image', metavar='ID', help="the image's old id")
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        data_api = metadata.installed_data_api(conf)
        fresh = trash.restore(
            data_api,
            parsed_args.image,
            conf[options.GROUP].geo_trash_days,
            lambda bits: stores.is_local(conf, bits),
        )
        return ('id', 'previous_id', 'name'), (
            fresh.id,
            parsed_args.image,
            shown(fresh).get('name'),
        )
