# SPDX-License-Identifier: Apache-2.0
"""The command that monitoring runs."""

from glance_geo.assembly import local
from glance_geo.cmd import output
from glance_geo.conf import references
from glance_geo.operations import agents


class Check(output.ShowOne):
    """Say in one line whether this node needs an operator.

    Exits with 0 (all is well), 1 (something should be looked at) or 2 (users
    are affected, or data may be lost), as monitoring systems expect.
    """

    examples = ('check', 'check -f json')

    @property
    def formatter_default(self):
        return 'value'

    def take_action(self, parsed_args):
        conf = self.app.configuration(with_glance=False)
        level, text = agents.check(
            local.local_agent(conf),
            lambda zones: references.unmatched(conf, zones),
        )
        self.exit_code = int(level)
        if parsed_args.formatter == 'value':
            return ('summary',), (f'{level.name}: {text}',)
        return ('level', 'summary'), (level.name, text)
