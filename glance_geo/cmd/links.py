# SPDX-License-Identifier: Apache-2.0
"""The command that says how far behind each other site is."""

from glance_geo.assembly import local, metadata
from glance_geo.cmd import output
from glance_geo.operations import images, links

_COLUMNS = (
    'Site',
    'State',
    'Synced s ago',
    'Writes to send',
    'Writes to receive',
    'Pending images',
    'Pending bytes',
)


class LinkList(output.Lister):
    """List how far behind each other site is, in metadata and in images.

    Writes are counted by what a site said at its last exchange with this node;
    they are not known of sites that get them through others. Pending images
    are wanted at that site, and are not whole there.
    """

    examples = ('link list',)

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        found = links.links(local.local_agent(conf))
        counts, sizes = links.pending(
            images.summaries(metadata.records(conf), local.known_sites(conf))
        )
        return _COLUMNS, [
            (
                its.site,
                its.state,
                its.synced_seconds_ago,
                its.writes_to_send,
                its.writes_to_receive,
                counts[its.site],
                sizes[its.site],
            )
            for its in found
        ]
