# SPDX-License-Identifier: Apache-2.0
"""Commands on this node's agent."""

import dataclasses

from glance_geo.assembly import local
from glance_geo.cmd import output, progress_bars
from glance_geo.operations import agents


class Status(output.ShowOne):
    """Show what this node's agent does."""

    examples = ('status', 'status -f json')

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return zip(*sorted(agents.status(agent).items()), strict=True)


class Audit(output.Lister):
    """Compare this site's metadata with every peer's now, and heal it.

    The line of this site itself is of its index, that lists are answered
    from, held against the records: merged are those that it hid, removed
    those that it had where they do not belong. Exits with status 1 if the
    audit of any site failed.
    """

    examples = ('audit',)

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        results = agents.audit(progress_bars.AgentWithProgress(agent))
        failed = [each.site for each in results if each.error]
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
    """Make the agent exchange records with every peer now."""

    examples = ('sync',)

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return ('asked',), (agents.sync(agent),)
