# SPDX-License-Identifier: Apache-2.0
"""The command that shows the replication lag of the other sites."""

from glance_geo.assembly import local, metadata
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column
from glance_geo.operations import images, links

_COLUMNS = (
    'Site',
    'State',
    Column('Last Sync', 'synced_seconds_ago', cells.age),
    'Writes To Send',
    'Writes To Receive',
    'Pending Images',
    Column('Pending Data', 'pending_bytes', cells.size),
)


class LinkList(output.Lister):
    """List the replication lag of each other site.

    The numbers of metadata writes are based on the last synchronization of
    the site with this node. They are unknown for a site that synchronizes only
    through other sites. Pending images are those that the placement policy
    requires at the site and that are not complete there yet.
    """

    examples = ('link list',)
    empty_message = 'This site has no peers.'

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        peer_links = links.list_links(local.local_agent(conf))
        counts, sizes = links.count_pending(
            images.list_summaries(
                metadata.records(conf), local.known_sites(conf)
            )
        )
        return _COLUMNS, [
            (
                link.site,
                link.state,
                link.synced_seconds_ago,
                link.writes_to_send,
                link.writes_to_receive,
                counts[link.site],
                sizes[link.site],
            )
            for link in peer_links
        ]
