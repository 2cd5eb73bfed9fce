# SPDX-License-Identifier: Apache-2.0
"""Commands that show the agent's status and start metadata replication."""

import dataclasses

from glance_geo.assembly import local
from glance_geo.cmd import (
    output,
    progress_bars,
    status_details,
    status_summary,
)
from glance_geo.conf import references
from glance_geo.core import health
from glance_geo.operations import agents


class Status(output.ShowOne):
    """Show the health of this node and its peers.

    The summary fits on one screen. It lists the problems that need attention,
    the main figures of this node, and the state of the peer sites. With
    --long, it also names the affected images, records and sites, and gives the
    reasons.

    The exit status does not depend on the health. For monitoring, use
    "glance-geo check".
    """

    examples = ('status', 'status --long')

    def add_arguments(self, parser):
        parser.add_argument(
            '--long',
            action='store_true',
            help='Also show the details of each problem, the certificate, and '
            'the maintenance of the chunk store',
        )

    def take_action(self, parsed_args):
        self._conf = self.app.configuration(with_glance=False)
        self._status = agents.get_status(local.local_agent(self._conf))
        fields = agents.status_fields(self._status)
        return zip(*sorted(fields.items()), strict=True)

    def produce_output(self, parsed_args, column_names, data):
        if parsed_args.formatter != 'table' or parsed_args.columns:
            return super().produce_output(parsed_args, column_names, data)
        status = self._status
        warnings = references.unmatched(self._conf, status.member_zones)
        problems = [
            *health.find_problems(status),
            *(
                health.HealthFinding(health.Level.WARNING, text)
                for text in warnings
            ),
        ]
        self.app.stdout.write(status_summary.format_summary(status, problems))
        self.app.stdout.write(
            status_details.format_details(status)
            if parsed_args.long
            else 'Run "glance-geo status --long" for details.\n'
        )
        return 0


class Audit(output.Lister):
    """Compare metadata with every peer and repair differences.

    The agent also runs this comparison (anti-entropy) periodically. In the row
    of a peer, Merged counts the records that differed and were merged. Removed
    counts the local records that had been permanently deleted elsewhere.

    The row for the local site shows the result of checking its search index.
    Merged counts missing entries that were added. Removed counts stale entries
    that were deleted. If all sites share one metadata backend, this is the
    only row.

    An audit repairs only the local site. It exits with status 1 if it could
    not compare a site, or if records still differ afterwards.
    """

    examples = ('audit',)
    empty_message = 'There are no sites to audit.'

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        results = agents.audit(progress_bars.AgentWithProgress(agent))
        failed = [result.site for result in results if result.error]
        if failed:
            self.exit_code = 1
            self.report(
                f'The audit failed for: {output.format_names(failed)}.'
            )
        return (
            ('Site', 'Compared', 'Merged', 'Removed', 'Unreadable', 'Error'),
            map(dataclasses.astuple, results),
        )


class Sync(output.ShowOne):
    """Start a metadata synchronization with every peer.

    The agent synchronizes automatically, so this command only shortens the
    delay. The command does not wait for the synchronization to finish. Run
    "glance-geo link list" to see the result.
    """

    examples = ('sync',)

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return ('Peers',), (agents.sync(agent),)
