# SPDX-License-Identifier: Apache-2.0
"""Commands on the nodes of this site."""

import dataclasses

from glance_geo.assembly import local, metadata
from glance_geo.cmd import output
from glance_geo.operations import nodes


class NodeList(output.Lister):
    """List the nodes of this site, and which one leads."""

    examples = ('node list',)

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return (
            ('Node', 'State', 'Address'),
            map(dataclasses.astuple, nodes.standings(agent)),
        )


class NodeRemove(output.ShowOne):
    """Strike out a node of this site that will not return.

    What it held counts as lost. The command lists the images whose only
    replica may be on the node, and then refuses unless --force is given.
    """

    examples = ('node remove b',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('node', help='its name, as "node list" has it')
        parser.add_argument(
            '--force',
            action='store_true',
            help='also if it has the bits of images that no other node has: '
            'they are given up',
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        lost = nodes.remove(
            metadata.records(conf),
            local.local_agent(conf),
            parsed_args.node,
            parsed_args.force,
        )
        given_up = [copy.image for copy in lost]
        return ('node', 'state', 'given_up'), (
            parsed_args.node,
            'removed',
            given_up,
        )
