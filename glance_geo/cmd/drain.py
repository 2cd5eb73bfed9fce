# SPDX-License-Identifier: Apache-2.0
"""Commands that drain this site and remove it from the cloud."""

import dataclasses

from glance_geo.assembly import local, metadata
from glance_geo.cmd import cells, confirmation, output
from glance_geo.cmd.output import Column
from glance_geo.cmd.progress_bars import ProgressBars
from glance_geo.conf import options
from glance_geo.operations import drain, sites

_COLUMNS = (
    'Site',
    'Images',
    'Images Handed Off',
    Column('Total', 'total_bytes', cells.size),
    Column('Handed Off', 'handed_off_bytes', cells.size),
    Column('Rate', 'bytes_per_s', cells.rate),
    Column('ETA', 'seconds_left', cells.duration),
    'Blocked Reason',
    'Pending',
    'Stuck',
    Column('Safe To Switch Off', 'safe'),
)


class SiteDrain(output.ShowOne):
    """Copy images stored only at this site to other sites.

    Run this command at the site before you switch it off. Each image of the
    site is handed off to another site, which commits to keeping a replica.
    Nothing is deleted here.

    The agent continues the drain if you interrupt the command or restart the
    agent. Run the command again to see the progress and any obstacles. Exits
    with status 1 if it is not yet safe to switch the site off.
    """

    examples = ('site drain', 'site drain --cancel')

    def add_arguments(self, parser):
        parser.add_argument(
            '--no-wait',
            action='store_true',
            help='Start the drain, show its current progress, and exit',
        )
        parser.add_argument(
            '--cancel',
            action='store_true',
            help='Cancel the drain and keep the site in service. Images that '
            'were already handed off remain at both sites.',
        )

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        agent, site = local.local_agent(conf), conf[options.GROUP].site_name
        if parsed_args.cancel:
            drain.cancel(agent)
            return ('Site', 'State'), (site, 'active')
        status = drain.drain(
            agent,
            ProgressBars(in_bytes=True),
            not parsed_args.no_wait,
            self.report_waiting,
        )
        self.exit_code = 0 if status.safe else 1
        self.report(
            f'Site {site} may be switched off, provided that no more images '
            f'are uploaded to it. To remove the site permanently, run '
            f'"glance-geo site leave".'
            if status.safe
            else _format_unfinished(site, status)
        )
        return _COLUMNS, (site, *dataclasses.astuple(status))


def _format_unfinished(site, status):
    """Return why a site must keep running, and the estimated time left."""
    text = f'Do not switch site {site} off yet: {status.blocked_reason}.'
    if status.seconds_left:
        text += (
            ' Handed off '
            f'{cells.size(status.bytes_handed_off, status.bytes)}. The rest '
            f'will take about {cells.duration(status.seconds_left)} at '
            f'{cells.rate(status.bytes_per_second)}.'
        )
    return text


class SiteLeave(confirmation.DestructiveCommand):
    """Drain this site and then remove it permanently.

    The command does the same as "glance-geo site drain", and then asks a core
    site to retire this site. After that, this site rejects writes and its
    certificates are revoked. Stop glance-api first, so that users do not get
    errors. Exits with status 1 if the site has not been retired.

    To remove a site that is no longer running, use "glance-geo site retire" at
    a core site. The last core site cannot leave.
    """

    examples = ('site leave',)

    def describe_effect(self, parsed_args):
        return (
            'This permanently removes this site and revokes its certificates.'
        )

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        site = conf[options.GROUP].site_name
        records = metadata.records(conf)
        sites.check_can_leave(records)
        status, retired_by = drain.leave(
            records,
            site,
            local.local_agent(conf),
            ProgressBars(in_bytes=True),
            self.report_waiting,
        )
        self.exit_code = 0 if retired_by else 1
        self.report(
            f'Site {retired_by} has retired site {site}. You can now switch '
            f'site {site} off.'
            if retired_by
            else f'{_format_unfinished(site, status)} Fix the cause, and run '
            f'the command again.'
        )
        return (*_COLUMNS, 'Retired By'), (
            site,
            *dataclasses.astuple(status),
            retired_by,
        )
