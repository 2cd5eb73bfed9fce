# SPDX-License-Identifier: Apache-2.0
"""The command that evicts a replica from this node."""

from glance_geo.assembly import local, metadata
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column
from glance_geo.conf import options
from glance_geo.operations import images, pulls


class ImageEvict(output.ShowOne):
    """Remove this node's cached replica of an image.

    The image is downloaded again when a user reads it at this site. The
    command fails if the placement policy requires a replica here, or if too
    few other sites commit to keeping their replicas. No option overrides these
    checks.
    """

    examples = ('image evict debian-13',)

    def add_arguments(self, parser):
        parser.add_argument(
            'image', metavar='IMAGE', help='Name or ID of the image to evict'
        )

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        image_id = images.find(
            metadata.records(conf),
            parsed_args.image,
            conf[options.GROUP].site_name,
        ).id
        stored_bytes = pulls.evict(local.local_agent(conf), image_id)
        columns = ('Image', Column('Stored', 'stored_bytes', cells.size))
        return columns, (image_id, stored_bytes)
