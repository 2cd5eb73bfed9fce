# SPDX-License-Identifier: Apache-2.0
"""The health check that monitoring systems run."""

from glance_geo.assembly import local
from glance_geo.cmd import output
from glance_geo.conf import references
from glance_geo.operations import agents


class Check(output.ShowOne):
    """Report the health of this node in one line.

    The exit status follows the convention of Nagios plugins: 0 if the node is
    healthy, 1 for a warning that needs attention, and 2 if users are affected
    or data may be lost. An agent that does not respond gives status 2.
    """

    examples = ('check',)

    @property
    def formatter_default(self):
        return 'value'

    def take_action(self, parsed_args):
        conf = self.app.configuration(with_glance=False)
        level, summary = agents.check(
            local.local_agent(conf),
            lambda zones: references.unmatched(conf, zones),
        )
        self.exit_code = int(level)
        if parsed_args.formatter == 'value':
            return ('Summary',), (f'{level.name}: {summary}',)
        return ('Level', 'Summary'), (level.name, summary)
