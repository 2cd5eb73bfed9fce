# SPDX-License-Identifier: Apache-2.0
"""Commands that list and show the sites of the cloud."""

from glance_geo_client import api, site_names
from glance_geo_client.commands import base

_COLUMNS = (
    base.Column('Name', 'name'),
    base.Column('Zone', 'zone'),
    base.Column('State', 'state'),
    base.Column('Local', 'local'),
    base.Column('RTT', 'rtt_ms', '{:.1f} ms'.format),
    base.Column('Measured', 'measured'),
)


class ListSite(base.Lister):
    """List sites with their state and round-trip time from the current site"""

    examples = ('image site list', 'image site list --sort-column RTT')

    def take_action(self, parsed_args):
        return self.table(_COLUMNS, self.api.items('/geo/sites', 'sites'))


class ShowSite(base.ShowOne):
    """Show a site's zone, state and round-trip time"""

    examples = ('image site show rennes',)

    def add_arguments(self, parser):
        parser.add_argument(
            'site',
            metavar='<site>',
            type=site_names.from_region,
            help='Name of the site',
        )

    def take_action(self, parsed_args):
        return self.fields(
            self.api.get(f'/geo/sites/{api.quote_segment(parsed_args.site)}')
        )
